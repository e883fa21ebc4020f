# A folder of files, served by the gateways themselves: no container, no web server.
#
#   holdfast up -f examples/static/compose.yaml
#   curl -i -H 'Host: site.example' localhost/
#   curl -i -H 'Host: site.example' localhost/assets/site.css
#
# Change a file and say `holdfast up` again: a new release, which `holdfast rollback` takes back.
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: static
services:
  site:
    x-holdfast:
      route: site.example
      static:
        dir: ./public
        not_found: 404.html
        cache: {"assets/**": 24h, "*.html": no-cache}
