openapi: 3.0.3
info:
  title: Kvasir
  version: "1"
  description: The HTTP port of a node. docs/use/http.md explains it. HEAD works wherever GET does. Replies have the header Kvasir-Clock, in milliseconds since 1970, unless the node's clock is wrong.
servers:
  - url: http://127.0.0.1:7405
security: [{}, {token: []}, {password: []}]
paths:
  /v1/kv/{namespace}/{key}:
    get:
      operationId: get
      summary: Read the value of a key.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/keyParameter"
        - $ref: "#/components/parameters/r"
        - $ref: "#/components/parameters/snapshot"
        - $ref: "#/components/parameters/timeout"
        - {name: output, in: query, schema: {type: string, enum: [value, json], default: value}}
        - $ref: "#/components/parameters/ifMatch"
        - {name: If-None-Match, in: header, schema: {type: string}, description: "Versions that the client has, or *. With output=json only * counts."}
      responses:
        "200":
          description: The value, or with output=json the record.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Kvasir-Expires-At: {schema: {type: string, format: date-time}, description: Only if the value expires.}
          content:
            application/octet-stream: {schema: {type: string, format: binary}}
            application/json: {schema: {$ref: "#/components/schemas/Record"}}
        "304": {description: The value still has the version in If-None-Match.}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
    put:
      operationId: put
      summary: Store the body as the value of a key.
      parameters: &putParameters
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/keyParameter"
        - $ref: "#/components/parameters/w"
        - $ref: "#/components/parameters/ttl"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/ifMatch"
        - $ref: "#/components/parameters/ifNoneMatch"
        - $ref: "#/components/parameters/ifEquals"
        - $ref: "#/components/parameters/ifAtLeast"
        - $ref: "#/components/parameters/ifAtMost"
        - $ref: "#/components/parameters/requestId"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/startBy"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/again"
      requestBody: {$ref: "#/components/requestBodies/Value"}
      responses: &putResponses
        "200": {$ref: "#/components/responses/Receipt"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}
        "507": {$ref: "#/components/responses/DiskFull"}
    delete:
      operationId: delete
      summary: Delete a key, which need not have a value.
      parameters: &deleteParameters
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/keyParameter"
        - $ref: "#/components/parameters/w"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/ifMatch"
        - $ref: "#/components/parameters/ifNoneMatch"
        - $ref: "#/components/parameters/ifEquals"
        - $ref: "#/components/parameters/ifAtLeast"
        - $ref: "#/components/parameters/ifAtMost"
        - $ref: "#/components/parameters/requestId"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/startBy"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/again"
      responses: &deleteResponses
        "200": {$ref: "#/components/responses/Receipt"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}
        "507": {$ref: "#/components/responses/DiskFull"}
  /v1/put/{namespace}/{key}:
    post:
      operationId: putByPost
      summary: The same as PUT, by a method that proxies do not repeat.
      parameters: *putParameters
      requestBody: {$ref: "#/components/requestBodies/Value"}
      responses: *putResponses
  /v1/delete/{namespace}/{key}:
    post:
      operationId: deleteByPost
      summary: The same as DELETE, by a method that proxies do not repeat.
      parameters: *deleteParameters
      responses: *deleteResponses
  /v1/getall/{namespace}:
    post:
      operationId: getall
      summary: Read up to 100 keys as they were at one point in time, in a conditional namespace.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/snapshot"
        - $ref: "#/components/parameters/timeout"
      requestBody:
        required: true
        content:
          application/json:
            schema: {type: array, items: {type: object, properties: {key: {type: string}, key_base64: {type: string, format: byte}}}}
      responses:
        "200":
          description: A record for each key, or null if it has no value.
          content:
            application/json:
              schema:
                type: object
                required: [records]
                properties:
                  records: {type: array, items: {type: object, nullable: true, allOf: [{$ref: "#/components/schemas/Record"}]}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/ttl/{namespace}/{key}:
    post:
      operationId: ttl
      summary: Change when a value expires. The parameter ttl is required.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/keyParameter"
        - $ref: "#/components/parameters/ttl"
        - $ref: "#/components/parameters/w"
        - $ref: "#/components/parameters/r"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/ifMatch"
        - $ref: "#/components/parameters/ifNoneMatch"
        - $ref: "#/components/parameters/ifEquals"
        - $ref: "#/components/parameters/ifAtLeast"
        - $ref: "#/components/parameters/ifAtMost"
        - $ref: "#/components/parameters/requestId"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/startBy"
        - $ref: "#/components/parameters/since"
        - $ref: "#/components/parameters/again"
      responses:
        "200": {$ref: "#/components/responses/Receipt"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}
        "507": {$ref: "#/components/responses/DiskFull"}
  /v1/incr/{namespace}/{key}:
    post:
      operationId: incr
      summary: Add to a number, in a conditional namespace. ttl is for a key without a value.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/keyParameter"
        - $ref: "#/components/parameters/ttl"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/ifMatch"
        - $ref: "#/components/parameters/ifNoneMatch"
        - $ref: "#/components/parameters/ifEquals"
        - $ref: "#/components/parameters/ifAtLeast"
        - $ref: "#/components/parameters/ifAtMost"
        - $ref: "#/components/parameters/requestId"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/startBy"
        - {name: by, in: query, schema: {type: integer, format: int64, default: 1}}
      responses:
        "200": {$ref: "#/components/responses/Number"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}
        "507": {$ref: "#/components/responses/DiskFull"}
  /v1/append/{namespace}/{key}:
    post:
      operationId: append
      summary: Add the body to the end of a value, in a conditional namespace. ttl is for a key without a value.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/key"
        - $ref: "#/components/parameters/keyParameter"
        - $ref: "#/components/parameters/ttl"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/ifMatch"
        - $ref: "#/components/parameters/ifNoneMatch"
        - $ref: "#/components/parameters/ifEquals"
        - $ref: "#/components/parameters/ifAtLeast"
        - $ref: "#/components/parameters/ifAtMost"
        - $ref: "#/components/parameters/requestId"
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/startBy"
      requestBody: {$ref: "#/components/requestBodies/Value"}
      responses:
        "200": {$ref: "#/components/responses/Number"}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}
        "507": {$ref: "#/components/responses/DiskFull"}
  /v1/transaction/{namespace}:
    post:
      operationId: transaction
      summary: Apply operations atomically, all or none, in a conditional namespace.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/requestId"
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        required: true
        content:
          application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Operation"}}}
      responses:
        "200":
          description: A result for each operation.
          content:
            application/json: {schema: {$ref: "#/components/schemas/Committed"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "412": {$ref: "#/components/responses/ConditionFailed"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
        "504": {$ref: "#/components/responses/OutcomeUnknown"}
        "507": {$ref: "#/components/responses/DiskFull"}
  /v1/snapshot/{namespace}:
    post:
      operationId: snapshot
      summary: Take a snapshot of a conditional namespace, or keep an existing one for longer.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/snapshot"
        - $ref: "#/components/parameters/timeout"
        - {name: keep, in: query, schema: {type: string, default: 1m}, description: "How long to keep it, at most 24h."}
      responses:
        "200":
          description: The timestamp of the snapshot.
          content:
            application/json: {schema: {type: object, required: [snapshot], properties: {snapshot: {type: string}}}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/scan/{namespace}:
    get:
      operationId: scan
      summary: List records in the order of their keys. In a conditional namespace the records are a consistent snapshot, unless you request single pages. The timeout applies to each page.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/prefix"
        - $ref: "#/components/parameters/start"
        - $ref: "#/components/parameters/end"
        - $ref: "#/components/parameters/keysOnly"
        - $ref: "#/components/parameters/r"
        - $ref: "#/components/parameters/snapshot"
        - $ref: "#/components/parameters/timeout"
        - {name: limit, in: query, schema: {type: integer}, description: "The maximum number of records, or 0 for all."}
        - {name: reverse, in: query, schema: {type: boolean}, description: "Begin with the last key."}
        - name: Prefer
          in: header
          schema: {type: string, example: end-line}
          description: With end-line, page or page=RESUME, the last line is an End. With page or page=RESUME, the reply also has at most about 1 MiB of records.
      responses:
        "200":
          description: A line for each record. After a failure the last line is an Error, and the connection breaks.
          headers:
            Preference-Applied: {schema: {type: string}, description: "What Prefer asked for. The reply is complete only if its last line is an End."}
          content:
            application/x-ndjson: {schema: {oneOf: [{$ref: "#/components/schemas/Record"}, {$ref: "#/components/schemas/End"}]}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/watch/{namespace}:
    get:
      operationId: watch
      summary: Follow the changes of a namespace that has a feed.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/prefix"
        - $ref: "#/components/parameters/start"
        - $ref: "#/components/parameters/end"
        - $ref: "#/components/parameters/keysOnly"
        - {name: from_start, in: query, schema: {type: boolean}, description: "Begin with a list of all current records, unless there is a token."}
        - {name: in_order, in: query, schema: {type: boolean}, description: "Deliver every write in timestamp order, within a second."}
        - {name: expiries, in: query, schema: {type: boolean}, description: "Also deliver an event of the kind expired for each value that expires. This implies in_order."}
        - {name: token, in: query, schema: {type: string}, description: "The token of a watermark. The watch continues after that watermark."}
        - {name: Last-Event-ID, in: header, schema: {type: string}, description: "A token. It takes precedence over the parameter token."}
        - {name: Accept, in: header, schema: {type: string}, description: "With text/event-stream, 429 and 503 come as an event of the kind error."}
      responses:
        "200":
          description: Server-sent events. The data of each is an Event, and the identifier of a watermark is its token.
          content:
            text/event-stream: {schema: {$ref: "#/components/schemas/Event"}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "401": {$ref: "#/components/responses/NotKnown"}
        "403": {$ref: "#/components/responses/NotAllowed"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Refused"}
        "421": {$ref: "#/components/responses/WrongHost"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "500": {$ref: "#/components/responses/Defect"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/ready:
    get:
      operationId: ready
      summary: Check whether the node is ready to serve requests. This needs no login.
      responses: &readyResponses
        "200":
          description: The node is ready.
          content:
            application/json: {schema: {type: object}}
        "400": {$ref: "#/components/responses/BadRequest"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /:
    options:
      operationId: readyByOptions
      summary: The same as /v1/ready. It is the check that HAProxy makes by default.
      responses: *readyResponses
  /kvasir.kv.v1.KVService/{method}:
    post:
      operationId: connect
      summary: Call a unary method of proto/kvasir/kv/v1/kv.proto by the Connect protocol.
      parameters:
        - {name: method, in: path, required: true, schema: {type: string}, example: Get}
        - {name: Connect-Timeout-Ms, in: header, schema: {type: integer}, description: "By default 5000."}
        - {name: Content-Encoding, in: header, schema: {type: string, enum: [identity, gzip]}}
      requestBody:
        required: true
        content: &message
          application/json: {schema: {type: object, additionalProperties: true}}
          application/proto: {schema: {type: string, format: binary}}
      responses:
        "200":
          description: The response.
          content: *message
        default:
          description: An error, with the status that the protocol has for its code.
          content:
            application/json: {schema: {$ref: "#/components/schemas/ConnectError"}}
components:
  securitySchemes:
    token: {type: http, scheme: bearer}
    password: {type: http, scheme: basic}
  parameters:
    namespace: {name: namespace, in: path, required: true, schema: {type: string}, example: default}
    key: {name: key, in: path, required: true, schema: {type: string}, description: "Any bytes, escaped. A / may stay as it is."}
    keyParameter: {name: key, in: query, schema: {type: string}, description: "The key, if the path ends with the namespace."}
    w: {name: w, in: query, schema: {type: string}, description: "The write quorum: a count, a share such as 0.4, one, quorum or all. It may name a region, as in quorum@local."}
    r: {name: r, in: query, schema: {type: string}, description: "The read quorum, written like w."}
    snapshot: {name: snapshot, in: query, schema: {type: string}, description: "The timestamp of a snapshot, to read that snapshot instead of the current state."}
    ttl: {name: ttl, in: query, schema: {type: string}, description: "The time to live, such as 30s or 7d; never; or keep."}
    timeout: {name: timeout, in: query, schema: {type: string, default: 5s}, description: More than 1m counts as 1m.}
    prefix: {name: prefix, in: query, schema: {type: string}}
    start: {name: start, in: query, schema: {type: string}, description: The first key.}
    end: {name: end, in: query, schema: {type: string}, description: The key after the last one.}
    keysOnly: {name: keys_only, in: query, schema: {type: boolean}}
    ifMatch: {name: If-Match, in: header, schema: {type: string}, description: "The version that the value must have, or * for any value."}
    ifNoneMatch: {name: If-None-Match, in: header, schema: {type: string, enum: ["*"]}, description: The key must have no value.}
    ifEquals: {name: if_equals, in: query, schema: {type: string}, description: "The value must consist of exactly these bytes. A write has one condition, except that it may have both bounds."}
    ifAtLeast: {name: if_at_least, in: query, schema: {type: integer, format: int64}, description: "Before the write, the value must be at least this number. A key without a value counts as 0."}
    ifAtMost: {name: if_at_most, in: query, schema: {type: integer, format: int64}, description: "Before the write, the value must be at most this number. A key without a value counts as 0."}
    requestId:
      name: Kvasir-Request-Id
      in: header
      schema: {type: string, maxLength: 64}
      description: A UUID of version 7, or MILLISECONDS.RANDOM; the same in all attempts. A conditional namespace then applies the write only once.
    idempotencyKey: {name: Idempotency-Key, in: header, schema: {type: string, maxLength: 64}, description: Another name for Kvasir-Request-Id.}
    startBy: {name: Kvasir-Start-By, in: header, schema: {type: integer, format: int64}, description: "A deadline, on the clock of the header Kvasir-Clock. The write does not begin after this time."}
    since: {name: Kvasir-Since, in: header, schema: {type: integer, format: int64}, description: "The same in all attempts of a write to a plain namespace: Kvasir-Clock before the first one, times 65536, or the header Kvasir-Timestamp of an earlier reply if that is greater."}
    again: {name: Kvasir-Again, in: header, schema: {type: boolean}, description: "An earlier attempt may have taken effect. If the key has got another value after Kvasir-Since, nothing is written, and the status is 504."}
  headers:
    ETag: {schema: {type: string}, description: The version in quotes.}
  requestBodies:
    Value:
      content:
        application/octet-stream: {schema: {type: string, format: binary}}
  responses:
    Receipt:
      description: The write has taken effect.
      headers:
        ETag: {$ref: "#/components/headers/ETag"}
      content:
        application/json: {schema: {$ref: "#/components/schemas/Receipt"}}
    Number:
      description: The number after an increment, or the length after an append.
      content:
        application/json:
          schema:
            type: object
            required: [value, receipt]
            properties:
              value: {type: integer, format: int64}
              receipt: {$ref: "#/components/schemas/Receipt"}
    BadRequest:
      description: The request can never succeed as it is.
      content: &error
        application/json: {schema: {$ref: "#/components/schemas/Error"}}
    NotKnown:
      description: The client is not authenticated.
      content: *error
    NotAllowed:
      description: The user lacks the permission, the namespace is read-only (READ_ONLY), or a web page has made the request.
      content: *error
    NotFound:
      description: KEY_NOT_FOUND or NAMESPACE_NOT_FOUND.
      content: *error
    Refused:
      description: The namespace or the current value does not allow the operation, as with NOT_CONDITIONAL, NOT_A_NUMBER and FEED_OFF.
      content: *error
    ConditionFailed:
      description: The condition is not met. If the key has a value, the field present contains that record.
      content: *error
    TooLarge:
      description: The body is too large.
      content: *error
    WrongHost:
      description: Without TLS, the port does not accept this host name.
      content: *error
    Overloaded:
      description: The node has reached a limit, or the namespace has reached its rate limit. Nothing was written; see Retry-After.
      content: *error
    Defect:
      description: A bug in Kvasir, or damaged data.
      content: *error
    Unavailable:
      description: The node cannot serve this now. Nothing was written; see Retry-After.
      content: *error
    OutcomeUnknown:
      description: OUTCOME_UNKNOWN. The write may or may not have taken effect.
      content: *error
    DiskFull:
      description: The disks, the namespace or the partition are full. Nothing was written.
      content: *error
  schemas:
    Receipt:
      type: object
      required: [version, "n", needed, acknowledged]
      properties:
        version: {type: string, example: 1797975711129.0@4}
        epoch: {type: integer, format: int64}
        "n": {type: integer}
        needed: {type: integer}
        acknowledged: {type: integer}
        strength: {type: string}
        regions: {type: string, description: "In a cluster over several regions: those whose replicas had answered, separated by commas."}
        strong_in: {type: string, description: A region within which the result is strongly consistent, although strength is eventual.}
        vnode: {type: integer}
        coordinator: {type: string}
        repaired: {type: integer}
    Record:
      type: object
      description: A key or value that is not UTF-8 is in the field with _base64, here and in all other objects.
      required: [version]
      properties:
        key: {type: string}
        key_base64: {type: string, format: byte}
        value: {type: string}
        value_base64: {type: string, format: byte}
        type: {type: string, description: "hash, list, set, zset or stream if the value is only the label of a collection; string if it merely looks like one."}
        version: {type: string}
        expires_at: {type: string, format: date-time}
        receipt: {$ref: "#/components/schemas/Receipt"}
    End:
      type: object
      required: [end, records, more]
      properties:
        end: {type: boolean}
        records: {type: integer, description: The number of lines before this one.}
        more: {type: boolean, description: "The range may have further records. It is true exactly if there is a field resume."}
        resume: {type: string, description: "Pass it as Prefer: page=RESUME, so that the next page begins after this one even if this has no records. Without it, the range has ended."}
    Operation:
      type: object
      required: [operation]
      properties:
        operation: {type: string, enum: [put, delete, incr, append, check]}
        key: {type: string}
        key_base64: {type: string, format: byte}
        value: {type: string}
        value_base64: {type: string, format: byte}
        by: {type: integer, format: int64}
        ttl: {type: string}
        if: {type: string, description: "absent, present, or a version. An operation has one condition, except that it may have both bounds."}
        if_equals: {type: string, description: "The value must be exactly this string."}
        if_equals_base64: {type: string, format: byte}
        if_at_least: {type: integer, format: int64, description: "Before the transaction, the value must be at least this number. A key without a value counts as 0."}
        if_at_most: {type: integer, format: int64, description: "Before the transaction, the value must be at most this number."}
    Committed:
      type: object
      required: [results, receipt]
      properties:
        results:
          type: array
          items:
            type: object
            properties:
              operation: {type: string}
              key: {type: string}
              key_base64: {type: string, format: byte}
              value: {type: integer, format: int64, description: "The number after incr, or the length after append."}
        receipt: {$ref: "#/components/schemas/Receipt"}
    Event:
      type: object
      required: [kind]
      properties:
        kind: {type: string, enum: [put, del, expired, watermark, listing, listed, error]}
        at: {type: string, format: date-time}
        key: {type: string}
        key_base64: {type: string, format: byte}
        value: {type: string}
        value_base64: {type: string, format: byte}
        type: {type: string, description: "hash, list, set, zset or stream if the value is only the label of a collection; string if it merely looks like one."}
        version: {type: string}
        expires_at: {type: string, format: date-time}
        late: {type: boolean}
        token: {type: string}
        stalled: {type: string}
        reason: {type: string, example: NOT_ENOUGH_REPLICAS}
        message: {type: string}
        details: {type: object, additionalProperties: {type: string}}
    Error:
      type: object
      required: [reason, message]
      properties:
        reason: {type: string, example: NOT_ENOUGH_REPLICAS}
        message: {type: string}
        details: {type: object, additionalProperties: {type: string}}
        key: {type: string}
        key_base64: {type: string, format: byte}
        present: {$ref: "#/components/schemas/Record"}
    ConnectError:
      type: object
      required: [code, reason, message]
      properties:
        code: {type: string, example: not_found}
        reason: {type: string}
        message: {type: string}
        details: {type: array, items: {type: object, additionalProperties: {type: string}}}
