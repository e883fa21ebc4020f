# A named volume keeps data when replicas go. The service is taken as stateful for it: an update stops the old replica
# before the new one starts, for two must not write the same data.
#
#   holdfast up -f examples/volumes/compose.yaml
#   curl localhost:18005/visits                 # counts
#   holdfast restart -p volumes counter         # and goes on counting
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
      - ./notes:/notes:ro        # a directory of this machine, read-only
      - type: tmpfs              # memory, gone with the replica
        target: /scratch
        tmpfs: {size: 16m}
volumes:
  visits:
