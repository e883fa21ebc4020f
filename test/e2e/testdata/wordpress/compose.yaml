# Debian's WordPress on a replicated MariaDB.
name: wordpress

services:
  web:
    x-holdfast:
      debian:
        variant: minbase
        packages: [apache2, libapache2-mod-php, wordpress]
        copy: {/etc/wordpress/config-default.php: ./config.php}
        run: ["sed -i s,/var/www/html,/usr/share/wordpress, /etc/apache2/sites-available/000-default.conf"]
      route: {path: /, port: 80}
    command: [apache2ctl, -DFOREGROUND]
    depends_on:
      db: {condition: service_healthy}
    deploy: {replicas: 3}

  db:
    image: mariadb:10.11
    x-holdfast: {database: mariadb}
    environment: {MARIADB_RANDOM_ROOT_PASSWORD: "1", MARIADB_DATABASE: wordpress, MARIADB_USER: wordpress, MARIADB_PASSWORD: secret}
    volumes: [data:/var/lib/mysql]
    deploy: {replicas: 3}

volumes:
  data:
