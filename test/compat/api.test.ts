/** Tests that the API is compatible with the OpenAPI document of the latest release. */

import { readFileSync } from 'node:fs'
import { gunzipSync } from 'node:zlib'
import test from 'ava'
import { describeApi } from '../../api/openapi.ts'
import { breaksOf } from './api-breaks.ts'
import { fixtureOf, latestRelease } from './releases.ts'

type Json = Record<string, unknown>

/** Returns a copy of the current document as clients receive it. */
const today = (): Json => JSON.parse(JSON.stringify(describeApi()))

test(`the API is compatible with clients of ${latestRelease}`, (t) => {
  const before: Json = JSON.parse(
    gunzipSync(readFileSync(fixtureOf(latestRelease, 'openapi.json.gz'))).toString(),
  )
  t.true(Object.keys(Object(before.paths)).length > 50)
  t.deepEqual(breaksOf(before, today()), [])
})

/** Returns the object at a path in a document, so that a test can change it. */
function inside(document: Json, ...names: readonly string[]): Json {
  return names.reduce<Json>((value, name) => Object(value[name]), document)
}

const schemaOf = (document: Json, kind: string, ...names: readonly string[]) =>
  inside(document, 'components', 'schemas', kind, ...names)
const bodyOf = (document: Json, path: string, method: string) =>
  inside(document, 'paths', path, method, 'requestBody', 'content', 'application/json', 'schema')

/** Incompatible changes, each with the first message that it must cause. */
const planted: Readonly<
  Record<string, readonly [plant: (document: Json) => void, expected: RegExp]>
> = {
  'a path is gone': [
    (spec) => delete inside(spec, 'paths')['/v1/mirror'],
    /^get \/v1\/mirror: is gone$/,
  ],
  'a method is gone': [
    (spec) => delete inside(spec, 'paths', '/v1/chain/{id}').patch,
    /^patch \/v1\/chain\/\{id\}: is gone$/,
  ],
  'a parameter is gone': [
    (spec) => (inside(spec, 'paths', '/v1/watch', 'get').parameters = []),
    /parameter applied is gone$/,
  ],
  'a response field is gone': [
    (spec) => delete schemaOf(spec, 'route', 'properties').weight,
    /^get \/v1\/route 200\[\]: weight is gone$/,
  ],
  'a response field may be missing': [
    (spec) => Object.assign(schemaOf(spec, 'route'), { required: ['id'] }),
    /^get \/v1\/route 200\[\]: action may be missing now$/,
  ],
  'a value is gone': [
    (spec) => Object.assign(schemaOf(spec, 'route', 'properties', 'action'), { enum: ['port'] }),
    /\.action: blackhole is no longer a valid value$/,
  ],
  'a request needs a new field': [
    (spec) => Object.assign(bodyOf(spec, '/v1/chain', 'post'), { required: ['name'] }),
    /^post \/v1\/chain: name is required now$/,
  ],
  'a type has changed': [
    (spec) =>
      Object.assign(inside(bodyOf(spec, '/v1/bridge', 'post'), 'properties', 'mtu'), {
        type: 'string',
      }),
    /^post \/v1\/bridge \.mtu: was integer, is string$/,
  ],
  'a type is narrower': [
    (spec) =>
      Object.assign(inside(bodyOf(spec, '/v1/bridge', 'post'), 'properties', 'mtu'), {
        maximum: 1500,
      }),
    /^post \/v1\/bridge \.mtu: maximum was 65535, is 1500$/,
  ],
  'one of several forms is gone': [
    (spec) =>
      Object.assign(schemaOf(spec, 'port'), {
        oneOf: [schemaOf(spec, 'port').oneOf].flat(1).slice(0, 1),
      }),
    /^get \/v1\/port 200\[\] \.kind: router is no longer a valid value$|\.router: is gone$/,
  ],
}

for (const [what, [plant, expected]] of Object.entries(planted))
  test(`a break is reported when ${what}`, (t) => {
    const now = today()
    plant(now)
    const breaks = breaksOf(today(), now)
    t.true(breaks.length > 0)
    t.true(
      breaks.some((found) => expected.test(found)),
      breaks.join('\n'),
    )
    t.deepEqual(breaksOf(now, now), [])
  })

test('additions are compatible', (t) => {
  const now = today()
  Object.assign(inside(now, 'paths'), { '/v1/new': { get: {} } })
  Object.assign(schemaOf(now, 'route', 'properties'), { new: { type: 'string' } })
  Object.assign(schemaOf(now, 'route', 'properties', 'action'), { enum: undefined })
  t.deepEqual(breaksOf(today(), now), [])
})
