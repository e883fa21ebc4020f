# JWT authentication at the gateway. This is the arcade's REST API without its own token check.
#
#   holdfast up -f examples/tokens/compose.yaml
#   curl -i localhost/me                                        # 401
#   token=$(curl -s -X POST 'localhost/token?player=ada' | sed 's/.*:"//; s/".*//')
#   curl -H "Authorization: Bearer $token" localhost/me         # {"player":"ada"}
#   curl -H 'X-Player: eve' -H "Authorization: Bearer $token" localhost/me   # still ada
#   holdfast route test localhost/me                            # shows the required authentication
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: tokens
services:
  api:
    expose: ["8080"]
    secrets: [jwt_key]
    x-holdfast:
      go: ./api
      auth:
        jwt:
          issuer: arcade
          secret: jwt_key
          claims: {sub: X-Player}
      route:
        - /
        - {path: /token, exact: true, methods: [POST], auth: off}
secrets:
  jwt_key: {file: jwt_key}
