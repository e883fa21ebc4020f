# A named volume keeps data when replicas are replaced. It makes the service stateful: an update stops the old replica
# before it starts the new one, so that they never write to the same data.
#
#   holdfast up -f examples/volumes/compose.yaml
#   curl localhost:18005/visits                 # counts
#   holdfast restart -p volumes counter         # the count survives
# yaml-language-server: $schema=../../internal/compose/x-holdfast.schema.json
name: volumes
services:
  counter:
    x-holdfast: {go: ../hello}
    user: "0"                    # the volume belongs to root
    environment: {DATA: /data}
    ports: ["18005:8080"]
    volumes:
      - visits:/data
      - ./notes:/notes:ro        # a read-only bind mount
      - type: tmpfs              # in memory, deleted with the replica
        target: /scratch
        tmpfs: {size: 16m}
volumes:
  visits:
