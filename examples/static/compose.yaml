# A static site, served directly by the gateways without a container or web server.
#
#   holdfast up -f examples/static/compose.yaml
#   curl -i -H 'Host: site.example' localhost/
#   curl -i -H 'Host: site.example' localhost/assets/site.css
#
# Change a file and run `holdfast up` again to deploy a new release. `holdfast rollback` reverts it.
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
