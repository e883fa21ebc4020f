# An image from Debian packages, with no registry: nginx as Debian ships it, unmodified, with a page of ours.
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
    stop_signal: SIGQUIT         # nginx finishes the requests it has
    ports: ["18004:80"]
