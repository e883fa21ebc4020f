name: forge
x-holdfast: {volumes: {replicas: 3}}
services:
  server:
    x-holdfast:
      debian: {variant: minbase, packages: [git], users: {git: 1000}, copy: {/usr/bin/gitea: /opt/holdfast-gitea/bin/gitea}, run: ["install -d -o git /data"]}
      route: {path: /, port: 3000}
    user: git
    environment: {GITEA_WORK_DIR: /data, HOME: /data, USER: git}
    command:
      - sh
      - -ec
      - |
        if [ ! -e /data/installed ]; then
          install -D -m 600 /etc/app.ini /data/custom/conf/app.ini
          gitea migrate
          gitea admin user create --admin --username ada --password secret-word --email ada@example.com --must-change-password=false
          touch /data/installed && sync -f /data
        fi
        exec gitea web
    configs: [{source: settings, target: /etc/app.ini}]
    volumes: [data:/data]
configs:
  settings:
    content: |
      [database]
      DB_TYPE = sqlite3
      SQLITE_JOURNAL_MODE = PERSIST
      [security]
      INSTALL_LOCK = true
      [repository]
      ENABLE_PUSH_CREATE_USER = true
      [git.config]
      core.fsync = all
volumes:
  data:
