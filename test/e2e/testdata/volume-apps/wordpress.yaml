# One MariaDB server without x-holdfast.database, and uploads in a second volume.
name: blog
x-holdfast: {volumes: {replicas: 3}}
services:
  server:
    x-holdfast:
      debian:
        variant: minbase
        packages: [apache2, libapache2-mod-php, wordpress]
        copy: {/etc/wordpress/config-default.php: ../wordpress/config.php}
        run:
          - sed -i 's,/var/www/html,/usr/share/wordpress\nAlias /wp-content /var/lib/wordpress/wp-content\n<Directory /var/lib/wordpress>\nRequire all granted\n</Directory>,' /etc/apache2/sites-available/000-default.conf
          - install -d -o www-data /var/lib/wordpress/wp-content/uploads
      route: {path: /, port: 80}
    command: [apache2ctl, -DFOREGROUND]
    volumes: [uploads:/var/lib/wordpress/wp-content/uploads]
    depends_on:
      db: {condition: service_healthy}
  db:
    image: mariadb:10.11
    environment: {MARIADB_RANDOM_ROOT_PASSWORD: "1", MARIADB_DATABASE: wordpress, MARIADB_USER: wordpress, MARIADB_PASSWORD: secret}
    healthcheck: {test: [CMD, mariadb-admin, --protocol=tcp, ping], interval: 1s, retries: 120}
    volumes: [data:/var/lib/mysql]
volumes:
  data:
  uploads:
