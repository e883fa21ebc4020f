# An image built from Debian packages, without a registry: unmodified nginx with a custom page.
#
#   holdfast up -f examples/debian/compose.yaml
#   curl localhost:18004
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: debian
services:
  web:
    x-holdfast:
      debian:
        packages: [nginx-light]
        copy: {/etc/nginx/nginx.conf: ./nginx.conf, /srv/www/index.html: ./index.html}
    command: [nginx, -g, daemon off;]
    stop_signal: SIGQUIT         # graceful shutdown
    ports: ["18004:80"]
