/** Tests that the API returns complete address groups, regardless of how their addresses are stored. */
import test from 'ava'
import { startAgent } from '../driver/agent.ts'
import { events, rest } from './client.ts'

const path = '/v1/addressGroup/g'
const all = Array.from({ length: 50 }, (_, at) => `10.1.0.${at + 1}`)

test('a large group contains all addresses, whether added individually or together', async (t) => {
  const { apiSocketPath: socket, store } = await startAgent(t)
  await rest(socket, 'PUT', path, { body: { name: 'web', addresses: all } })
  const stream = events(socket, '/v1/watch?kind=addressGroup', (text) => text.includes('10.9.9.9'))
  await stream.opened
  const [, ...others] = all
  const patched = await rest(socket, 'PATCH', path, {
    body: { addresses: [...others, '10.9.9.9'] },
  })
  t.is(store.list('groupedAddress').length, 2, 'the list is not rewritten')
  const wanted = { id: 'g', name: 'web', addresses: [...others, '10.9.9.9'] }
  t.deepEqual(patched.body, wanted)
  const read = await rest(socket, 'GET', path)
  t.deepEqual(read.body, wanted)
  t.deepEqual((await rest(socket, 'GET', '/v1/addressGroup?addresses=10.9.9.9')).body, [wanted])
  t.regex(await stream.text, /"kind":"addressGroup","id":"g".*"10\.1\.0\.50","10\.9\.9\.9"/)

  const headers = { 'If-Match': String(patched.headers.etag) }
  t.is((await rest(socket, 'PUT', path, { body: { addresses: all }, headers })).status, 200)
  t.is((await rest(socket, 'DELETE', path, { headers })).status, 412, 'it has changed since')
  t.is((await rest(socket, 'DELETE', path)).status, 204)
  t.deepEqual(store.list('groupedAddress'), [])
})
