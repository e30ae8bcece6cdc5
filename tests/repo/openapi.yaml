# The part of the OpenAPI file that is not in the protos. openapi.py adds the methods and their messages.
openapi: 3.1.0
info:
  title: Holdfast
  version: v1
  description: >-
    Keys at plain paths, and the gRPC methods by the Connect protocol. Messages have the JSON form of proto3: bytes are
    base64, 64-bit integers are strings, and responses leave out fields with default values. For text, use the fields
    that end in Text, and set `text`. Unknown fields of a request are refused. The description of a tag applies to all
    its methods. An error says in `details[0].debug.outcome` whether a write may have taken effect.
security:
  - token: []
  - {}
tags:
  - name: Keys
    description: One key, with its value as the body.
paths:
  /v1/namespaces/{namespace}/keys/{key}:
    parameters:
      - name: namespace
        in: path
        required: true
        schema: {type: string, minLength: 1}
        example: default
      - name: key
        in: path
        required: true
        description: 1 to 1024 bytes. In the URL they are percent-encoded, which generated clients do by themselves.
        schema: {type: string, minLength: 1, maxLength: 1024}
        example: greeting
      - name: If-Match
        in: header
        description: Only if the key has one of these ETags, or with * if it exists. A weak ETag never matches.
        schema: &tags {type: string, pattern: '^(\*|(W/)?"[!#-~]*"(, ?(W/)?"[!#-~]*")*)$'}
      - name: If-None-Match
        in: header
        description: Only if the key has none of these ETags, or with * if it does not exist.
        schema: *tags
      - $ref: "#/components/parameters/Timeout"
    get:
      operationId: KeysGet
      summary: Reads a key.
      tags: [Keys]
      parameters: &of_reads
        - name: level
          in: query
          description: How fresh the value is.
          schema: {type: string, enum: [linearizable, session, bounded, any], default: linearizable}
        - name: bound_ms
          in: query
          description: Required for the level bounded, otherwise absent. The greatest age of the value.
          schema: {type: integer, format: int64, minimum: 1, maximum: 3600000}
        - name: Holdfast-Session-Token
          in: header
          description: For the level session. That header of earlier responses, with commas between several.
          schema: {type: string}
      responses:
        "200":
          description: The value.
          headers: &of_values
            ETag: &etag {required: true, schema: {type: string}}
            Holdfast-Session-Token: &token {required: true, schema: {type: string}}
            Holdfast-Stamp-Ms: &stamp
              description: The time of the key's shard, for a request id.
              required: true
              schema: {type: integer, format: int64}
            Holdfast-Ttl-Ms:
              description: The remaining time to live. 0 if the key does not expire.
              required: true
              schema: {type: integer, format: int64}
          content: &value
            application/octet-stream:
              schema: {type: string, format: binary}
        "304": &unchanged {description: If-None-Match has the key's ETag., headers: *of_values}
        "404": &failure {$ref: "#/components/responses/Failure"}
        "412": *failure
        default: *failure
    head:
      operationId: KeysHead
      summary: Reads a key's ETag and time to live.
      tags: [Keys]
      parameters: *of_reads
      responses:
        "200": {description: The key exists., headers: *of_values}
        "304": *unchanged
        default: {description: "An error, such as 404 for an absent key."}
    put:
      operationId: KeysPut
      summary: Writes a key. The value has at most 1 MiB.
      tags: [Keys]
      parameters:
        - name: ttl_ms
          in: query
          description: Time to live. Without it the key does not expire, even if its previous value did.
          schema: {type: integer, format: int64, minimum: 10, maximum: 315360000000}
        - &request_id
          name: Holdfast-Request-Id
          in: header
          description: SESSION:SEQUENCE:NOT_AFTER_MS makes the write safe to retry. See the schema RequestId.
          schema: {type: string, pattern: "^[0-9a-fA-F]{32}:[0-9]{1,19}:[0-9]{1,18}$"}
        - &idempotency_key {$ref: "#/components/parameters/IdempotencyKey"}
      requestBody: {required: true, content: *value}
      responses:
        "201":
          description: Written, and If-None-Match shows that the key is new.
          headers: &of_puts {ETag: *etag, Holdfast-Session-Token: *token, Holdfast-Stamp-Ms: *stamp}
        "204": {description: Written., headers: *of_puts}
        "412": *failure
        default: *failure
    delete:
      operationId: KeysDelete
      summary: Deletes a key.
      tags: [Keys]
      parameters: [*request_id, *idempotency_key]
      responses:
        "204":
          description: The key does not exist any more, or never did.
          headers: {Holdfast-Session-Token: *token, Holdfast-Stamp-Ms: *stamp}
        "412": *failure
        default: *failure
# Requests of the main methods. A test sends them in this order, and each must succeed.
x-examples:
  Placement/CreateNamespace: {namespace: {name: fleet, hashed: true, eviction: EVICTION_NOEVICT}}
  Placement/ListNamespaces: {}
  Cluster/GetStatus: {}
  Cache/Put: {key: {keyText: site/mode}, valueText: eco, put: {ttlMs: "600000"}}
  Cache/Get: {key: {namespace: default, keyText: site/mode}, text: true}
  Cache/Touch: {key: {keyText: site/mode}, touch: {ttlMs: "900000"}}
  Cache/CompareAndSet: {key: {keyText: site/owner}, valueText: anna, compareAndSet: {revision: "0"}}
  Cache/Increment: {key: {keyText: site/visits}, increment: {by: "1"}}
  Cache/PutMany: {rows: [{keyText: site/a, valueText: "1"}, {keyText: site/b, valueText: "2"}]}
  Cache/GetMany: {keysText: [site/a, site/b], text: true}
  Cache/Scan: {prefixText: site/, scan: {limit: 100}, text: true}
  Cache/Txn:
    txnText:
      compares: [{keyText: site/a, exists: true}]
      then: [{keyText: site/b, valueText: "3"}]
      otherwise: [{keyText: site/b, get: {}}]
    text: true
  Cache/History: {key: {keyText: site/mode}}
  Cache/Delete: {key: {keyText: site/owner}}
  Watch/WatchPrefix: {prefixText: site/, orSnapshot: true, text: true}
  Devices/Update: {namespace: fleet, device: lamp, desired: '{"brightness": 80}'}
  Devices/Sync: {namespace: fleet, device: lamp, reported: '{"brightness": 40}'}
  Devices/Get: &lamp {namespace: fleet, device: lamp}
  Devices/History: *lamp
  Devices/Watch: *lamp
  Devices/WatchFleet: {namespace: fleet}
  Devices/List: {namespace: fleet, differs: true}
  Devices/Find: {namespace: fleet, selection: {where: [reported/brightness < 50]}}
  Devices/Count: {namespace: fleet, by: [reported/brightness]}
  Rollouts/Start: {namespace: fleet, name: dim, plan: {desired: '{"brightness": 60}', selection: {prefix: lamp}}}
  Rollouts/Get: {namespace: fleet, name: dim}
  Rollouts/List: {allNamespaces: true}
  Rollouts/Change: {namespace: fleet, name: dim, action: ACTION_PAUSE}
  Groups/Apply: {namespace: fleet, groups: [{name: oslo, selection: {labels: {site: oslo}}, values: '{"tz": "CET"}'}]}
  Groups/List: {namespace: fleet}
  Groups/Get: {namespace: fleet, name: oslo}
  Groups/Delete: {namespace: fleet, name: oslo}
  Devices/Delete: {namespace: fleet, device: pump}
components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: An API token. Not needed while access control is disabled.}
  parameters:
    IdempotencyKey:
      name: Idempotency-Key
      in: header
      description: A random string, new for each write. The write takes effect once if you retry it within 60 s. Not allowed with a request id.
      schema: {type: string, pattern: "^[!-~]{1,255}$"}
    Timeout:
      name: Connect-Timeout-Ms
      in: header
      description: The deadline of the call. It also ends a stream.
      schema: {type: integer, format: int64, minimum: 1, maximum: 9999999999}
  responses:
    Failure:
      description: An error.
      headers:
        Retry-After: {description: Seconds to wait before another attempt., schema: {type: integer, format: int64}}
      content:
        application/json:
          schema: {$ref: "#/components/schemas/Failure"}
  schemas:
    Failure:
      description: An error of the Connect protocol. A stream that fails has it in the field error of its last line.
      type: object
      required: [code, message]
      properties:
        code: {type: string, description: "The status of gRPC, such as invalid_argument."}
        message: {type: string, description: For people.}
        details:
          type: array
          items:
            type: object
            properties:
              type: {type: string, description: holdfast.v1.Error}
              value: {type: string, description: "That message in binary form, as base64."}
              debug: {$ref: "#/components/schemas/Error"}
