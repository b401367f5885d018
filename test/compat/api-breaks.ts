/**
 * Detection of incompatible changes between two OpenAPI documents. Every request that was valid must remain
 * valid, and every response field must remain present.
 */
type Json = Readonly<Record<string, unknown>>

interface Pair {
  readonly before: Json
  readonly now: Json
}

interface Place {
  /** True for a request, and false for a response. */
  readonly isSent: boolean
  /** The location for messages, such as `post /v1/port: mtu`. */
  readonly where: string
  /** The documents in which references are resolved. */
  readonly documents: Pair
}

/** Returns a description of each incompatible change. */
export function breaksOf(before: Json, now: Json): readonly string[] {
  const documents = { before, now }
  const found = Object.entries(json(before.paths)).flatMap(([path, item]) =>
    methods
      .filter((method) => method in json(item))
      .flatMap((method) => {
        const pair = { before: operation(before, path, method), now: operation(now, path, method) }
        return operationBreaks(pair, { isSent: true, where: `${method} ${path}`, documents })
      }),
  )
  return [...new Set(found)].sort()
}

const methods = ['get', 'put', 'post', 'patch', 'delete']

/** Returns an operation, including the parameters that all methods of its path share. */
function operation(document: Json, path: string, method: string): Json {
  const item = at(at(document, 'paths'), path)
  return { ...at(item, method), shared: item.parameters }
}

function operationBreaks({ before, now }: Pair, place: Place): readonly string[] {
  if (now.responses === undefined) return [`${place.where}: is gone`]
  const answers = Object.entries(at(before, 'responses')).flatMap(([status, answer]) => {
    const other = at(now, 'responses')[status]
    if (other === undefined) return [`${place.where}: no longer returns ${status}`]
    const where = `${place.where} ${status}`
    return contentBreaks(
      { before: json(answer), now: json(other) },
      { ...place, where, isSent: false },
    )
  })
  const bodies = { before: at(before, 'requestBody'), now: at(now, 'requestBody') }
  return [
    ...parameterBreaks({ before: parametersOf(before), now: parametersOf(now) }, place),
    ...contentBreaks(bodies, place),
    ...answers,
  ]
}

function parametersOf(operation: Json): Json {
  const all = [operation.shared, operation.parameters].flatMap((list) =>
    Array.isArray(list) ? list : [],
  )
  return Object.fromEntries(all.map((parameter) => [parameter.name, parameter]))
}

function parameterBreaks({ before, now }: Pair, place: Place): readonly string[] {
  const added = Object.keys(now).filter(
    (name) => at(now, name).required === true && at(before, name).required !== true,
  )
  return [
    ...added.map((name) => `${place.where}: parameter ${name} is required now`),
    ...Object.keys(before).flatMap((name) => {
      const where = `${place.where}: parameter ${name}`
      if (now[name] === undefined) return [`${where} is gone`]
      const [one, other] = [at(before, name), at(now, name)]
      return schemaBreaks(
        { before: at(one, 'schema'), now: at(other, 'schema') },
        { ...place, where },
      )
    }),
  ]
}

function contentBreaks({ before, now }: Pair, place: Place): readonly string[] {
  return Object.keys(at(before, 'content')).flatMap((type) => {
    const other = at(now, 'content')[type]
    if (other === undefined) return [`${place.where}: ${type} is gone`]
    const one = at(at(before, 'content'), type)
    return schemaBreaks({ before: at(one, 'schema'), now: at(json(other), 'schema') }, place)
  })
}

/** Checks that each old variant of a schema has a compatible current variant. */
function schemaBreaks(pair: Pair, place: Place): readonly string[] {
  const forms = formsOf(pair.now, place.documents.now)
  return formsOf(pair.before, place.documents.before).flatMap((before) => {
    const tries = forms.map((now) => formBreaks({ before, now }, place))
    return tries.toSorted((a, b) => a.length - b.length)[0] ?? []
  })
}

function formsOf(schema: Json, document: Json): readonly Json[] {
  if (typeof schema.$ref === 'string') {
    const names = schema.$ref.split('/').slice(1)
    return formsOf(names.reduce<Json>(at, document), document)
  }
  const forms = schema.oneOf ?? schema.anyOf
  return Array.isArray(forms) ? forms.flatMap((form) => formsOf(json(form), document)) : [schema]
}

function formBreaks(pair: Pair, place: Place): readonly string[] {
  const { before, now } = pair
  const { where, isSent } = place
  const wasInteger = isSent && before.type === 'integer' && now.type === 'number'
  if (now.type !== before.type && !(isSent && now.type === undefined) && !wasInteger)
    return [`${where}: was ${before.type}, is ${now.type}`]
  const gone = valuesOf(before).filter(
    (value) => valuesOf(now).length > 0 && !valuesOf(now).includes(value),
  )
  const inside = { before: at(before, 'items'), now: at(now, 'items') }
  return [
    ...gone.map((value) => `${where}: ${value} is no longer a valid value`),
    ...(isSent ? boundBreaks(pair, where) : []),
    ...propertyBreaks(pair, place),
    ...(before.items === undefined ? [] : schemaBreaks(inside, { ...place, where: `${where}[]` })),
  ]
}

function valuesOf(schema: Json): readonly unknown[] {
  return Array.isArray(schema.enum) ? schema.enum : 'const' in schema ? [schema.const] : []
}

/** Finds constraints that have become stricter. */
function boundBreaks({ before, now }: Pair, where: string): readonly string[] {
  const lower = ['minimum', 'minLength', 'minItems']
  const narrower = [...lower, 'maximum', 'maxLength', 'maxItems'].filter((name) => {
    if (now[name] === undefined) return false
    const sign = lower.includes(name) ? 1 : -1
    return before[name] === undefined || sign * Number(now[name]) > sign * Number(before[name])
  })
  const isNarrowed = valuesOf(now).length > 0 && valuesOf(before).length === 0
  return [
    ...narrower.map((name) => `${where}: ${name} was ${before[name]}, is ${now[name]}`),
    ...(isNarrowed ? [`${where}: only ${valuesOf(now).join(', ')} are taken now`] : []),
    ...(now.pattern !== undefined && now.pattern !== before.pattern
      ? [`${where}: pattern was ${before.pattern}, is ${now.pattern}`]
      : []),
  ]
}

function propertyBreaks({ before, now }: Pair, place: Place): readonly string[] {
  const { where, isSent } = place
  const [was, is] = [requiredOf(before), requiredOf(now)]
  const required = isSent ? is.filter((name) => !was.includes(name)) : []
  const doubtful = isSent ? [] : was.filter((name) => !is.includes(name))
  const [old, others] = [at(before, 'properties'), at(now, 'properties')]
  return [
    ...required.map((name) => `${where}: ${name} is required now`),
    ...doubtful.map((name) => `${where}: ${name} may be missing now`),
    ...Object.keys(old).flatMap((name) => {
      if (others[name] === undefined) return [`${where}: ${name} is gone`]
      const pair = { before: at(old, name), now: at(others, name) }
      return schemaBreaks(pair, { ...place, where: `${where} .${name}` })
    }),
  ]
}

function requiredOf({ required }: Json): readonly unknown[] {
  return Array.isArray(required) ? required : []
}

function at(value: Json, name: string): Json {
  return json(value[name])
}

function json(value: unknown): Json {
  return Object(value)
}
