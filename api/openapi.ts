/** The OpenAPI 3.1 document, generated from the schemas that validate requests. */
import { jsonSchemaOf } from '../topology/json-schema.ts'
import { type Kind, kinds } from '../topology/model.ts'
import { isWritable, limits as operationLimits } from './operation.ts'
import { limits as pageLimits } from './query.ts'

type Json = Readonly<Record<string, unknown>>

let description: Json | undefined

/** Returns the document, which is built on first use. */
export function describeApi(): Json {
  description ??= {
    openapi: '3.1.0',
    info: { title: 'MidoNet for Docker', version: 'v1' },
    security: [{}, { token: [] }],
    paths: { ...commonPaths, ...Object.fromEntries(kinds.flatMap(pathsOf)) },
    components: {
      securitySchemes: { token: { type: 'http', scheme: 'bearer' } },
      schemas: {
        Error: errorSchema,
        ...Object.fromEntries(kinds.map((k) => [k, jsonSchemaOf(k)])),
      },
    },
  }
  return description
}

const errorSchema: Json = {
  type: 'object',
  required: ['code', 'message'],
  properties: {
    code: { type: 'string', description: 'Stable error code, such as IN_USE' },
    message: { type: 'string', description: 'Description of the problem and its remedy' },
    field: { type: 'string', description: 'Path of the invalid field, such as addresses.0' },
    operation: { type: 'integer', description: 'Index of the failed operation of a transaction' },
  },
}

const string: Json = { type: 'string' }

function pathsOf(kind: Kind): (readonly [string, Json])[] {
  const writes = isWritable(kind)
  return [
    [`/v1/${kind}`, { get: listing(kind), ...(writes && { post: creation(kind) }) }],
    [
      `/v1/${kind}/{id}`,
      {
        parameters: [{ name: 'id', in: 'path', required: true, schema: string }],
        get: { summary: `Read the ${kind}`, responses: responses(200, refer(kind)) },
        ...(writes && changing(kind)),
      },
    ],
    [
      `/v1/${kind}/{id}/{part}`,
      {
        parameters: [
          { name: 'id', in: 'path', required: true, schema: string },
          { name: 'part', in: 'path', required: true, schema: { enum: kinds } },
        ],
        get: {
          summary: `List the objects of another kind that refer to this ${kind}`,
          parameters: pageParameters,
          responses: responses(200, { type: 'array', items: { type: 'object' } }),
        },
      },
    ],
  ]
}

const pageParameters: readonly Json[] = [
  {
    name: 'limit',
    in: 'query',
    schema: { type: 'integer', minimum: 1, maximum: pageLimits.pageMax },
  },
  { name: 'after', in: 'query', schema: string },
]

const ifMatch: Json = { name: 'If-Match', in: 'header', schema: string }

function listing(kind: Kind): Json {
  return {
    summary: `List ${kind} objects by id; any field can be a filter`,
    parameters: pageParameters,
    responses: responses(200, { type: 'array', items: refer(kind) }),
  }
}

function creation(kind: Kind): Json {
  return {
    summary: `Create the ${kind}; a missing id is generated`,
    requestBody: body(withoutId(kind)),
    responses: responses(201, refer(kind)),
  }
}

function changing(kind: Kind): Json {
  return {
    put: {
      summary: `Replace or create the ${kind}`,
      parameters: [ifMatch, { name: 'If-None-Match', in: 'header', schema: string }],
      requestBody: body(withoutId(kind)),
      responses: { ...responses(200, refer(kind)), 201: success(refer(kind)) },
    },
    patch: {
      summary: `Change fields of the ${kind} (RFC 7396)`,
      parameters: [ifMatch],
      requestBody: body({ type: 'object' }),
      responses: responses(200, refer(kind)),
    },
    delete: {
      summary: `Delete the ${kind}; cascade also deletes dependent objects`,
      parameters: [ifMatch, { name: 'cascade', in: 'query', schema: { type: 'boolean' } }],
      responses: responses(204, undefined),
    },
  }
}

/** Returns a schema without the required fields that the path or the agent supplies. */
function withoutId(kind: Kind): Json {
  const supplied = kind === 'binding' ? ['id', 'interface'] : ['id']
  const lenient = (schema: Json): Json => ({
    ...schema,
    ...(Array.isArray(schema.required) && {
      required: schema.required.filter((name) => !supplied.includes(name)),
    }),
    ...(Array.isArray(schema.oneOf) && { oneOf: schema.oneOf.map(lenient) }),
    ...(Array.isArray(schema.anyOf) && { anyOf: schema.anyOf.map(lenient) }),
  })
  return lenient(jsonSchemaOf(kind))
}

const transactionBody = body({
  type: 'object',
  required: ['operations'],
  properties: {
    operations: {
      type: 'array',
      minItems: 1,
      maxItems: operationLimits.operationsMax,
      items: {
        type: 'object',
        required: ['op', 'kind'],
        properties: {
          op: { enum: ['create', 'put', 'patch', 'delete'] },
          kind: { enum: kinds.filter(isWritable) },
          id: string,
          value: { type: 'object' },
          ifMatch: string,
          cascade: { type: 'boolean' },
        },
      },
    },
  },
})

const commonPaths: Json = {
  '/v1/transaction': {
    post: {
      summary: `Apply up to ${operationLimits.operationsMax} changes atomically`,
      requestBody: transactionBody,
      responses: responses(200, { type: 'object' }),
    },
  },
  '/v1/transaction/check': {
    post: {
      summary: 'Validate a transaction without applying it',
      requestBody: transactionBody,
      responses: responses(204, undefined),
    },
  },
  '/v1/watch': {
    get: {
      summary: 'Stream changes',
      parameters: [
        { name: 'kind', in: 'query', schema: string, description: 'Comma-separated kinds' },
        { name: 'list', in: 'query', schema: { type: 'boolean' } },
        {
          name: 'applied',
          in: 'query',
          schema: { type: 'boolean' },
          description: "Send each change after the host's datapath has applied it",
        },
      ],
      responses: {
        200: { description: 'server-sent events', content: { 'text/event-stream': {} } },
      },
    },
  },
}

function refer(kind: Kind): Json {
  return { $ref: `#/components/schemas/${kind}` }
}

function body(schema: Json): Json {
  return { required: true, content: { 'application/json': { schema } } }
}

function success(schema: Json | undefined): Json {
  return {
    description: 'Success',
    ...(schema && { content: { 'application/json': { schema } } }),
  }
}

function responses(status: number, schema: Json | undefined): Json {
  const error = {
    description: 'Error',
    content: { 'application/json': { schema: { $ref: '#/components/schemas/Error' } } },
  }
  return { [status]: success(schema), '4XX': error, 503: error }
}
