# The smallest app: one server, three replicas, one port.
#
#   holdfast up -f examples/hello/compose.yaml
#   curl localhost:18001                        # or any node's address; repeat it to reach the other replicas
#   holdfast scale -p hello web=5
#   holdfast kill …                             # kill any replica; it is replaced at once
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: hello
services:
  web:
    x-holdfast: {go: .}
    ports: ["18001:8080"]
    deploy: {replicas: 3}
