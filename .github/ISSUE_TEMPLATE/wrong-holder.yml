name: A lock did not hold
description: Two had it at once, nobody got it, or it was lost without a reason
labels: [lock]
body:
  - type: textarea
    id: seen
    attributes:
      label: What happened
      description: Who did what, in which order? The lines of the log, with their times, say most.
    validations:
      required: true
  - type: dropdown
    id: backend
    attributes:
      label: Backend
      options: [Memory, File, Redis, Redlock, Sql, Gcs, Etcd, Memcached, Kubernetes, S3, DynamoDb, MongoDb, Nats, AzureBlob, one of my own]
    validations:
      required: true
  - type: input
    id: versions
    attributes:
      label: Versions
      description: effect-lock, effect, Node, the server and its client
      placeholder: effect-lock 0.19.0, effect 4.2.3, Node 26.15, Redis 7.0.15, ioredis 6.0.0
    validations:
      required: true
  - type: textarea
    id: options
    attributes:
      label: Options
      description: Of the layer and of the call. No passwords.
  - type: textarea
    id: surroundings
    attributes:
      label: Around it
      description: Was a machine paused or asleep, a clock set, a server restarted or failed over? Is there a replica, a proxy, an eviction policy?
  - type: checkboxes
    id: read
    attributes:
      label: Before
      options:
        - label: I have read about the known failure modes on the backend's page
          required: true
