/** The addresses that containers have resolved: their limit, and the file that passes them to the next agent. */

import { appendFileSync, mkdirSync, mkdtempSync, renameSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { formatIp } from '../../packet/address.ts'
import { type AddressWorker, limits, ResolvedAddresses } from '../../policy/dns/addresses.ts'
import { Aliases, limits as aliasLimits } from '../../policy/dns/aliases.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { eventually } from '../wait.ts'

function start(t: ExecutionContext, isConnected: (address: string) => boolean = () => false) {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-dns-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  const worker: AddressWorker = {
    open: async () => {},
    close: async () => {},
    release: async (addresses) => addresses.map(({ address }) => !isConnected(address)),
    resolve: async () => [],
  }
  const file = join(folder, 'addresses')
  const scope = scopeOf(t)
  return { file, scope, open: () => new ResolvedAddresses(scope, file, worker) }
}

const grant = (at: number) => [{ address: formatIp(0x2c01_0000 + at), ttlS: 0, groups: ['g'] }]

test('the next agent reads the addresses, also after an interrupted write', async (t) => {
  const { file, open } = start(t)
  const first = open()
  await first.add('a', 'one.test', grant(1))
  await first.add('b', 'two.test', grant(2))
  first.forget('b')
  appendFileSync(file, '["a","44.1.0.9",["g"],[["cut')
  const second = open()
  t.deepEqual(second.members(), [{ port: 'a', group: 'g', address: '44.1.0.1' }])
  await second.add('a', 'three.test', grant(3))
  t.deepEqual(open().namesOf('a', '44.1.0.3'), ['three.test'])
})

test('a name that the agent has resolved by itself stays behind those of the container', async (t) => {
  const addresses = start(t).open()
  const prefetched = grant(1).map((given) => ({ ...given, isPrefetched: true }))
  await addresses.add('a', 'asked.test', grant(1))
  await addresses.add('a', 'listed.test', prefetched)
  t.deepEqual(addresses.namesOf('a', '44.1.0.1'), ['asked.test', 'listed.test'])
})

test('a busy entry evicts only its own CNAME targets, and that is reported', (t) => {
  const aliases = new Aliases(() => {})
  aliases.put(['a', 'ended.example', 'busy.test', Date.now() - 1])
  aliases.add('a', ['quiet.test'], [{ text: 'quiet.example', ttlS: 60 }])
  const results = Array.from({ length: 2 * aliasLimits.targets }, (_, at) =>
    aliases.add('a', ['busy.test'], [{ text: `n${at}.example`, ttlS: 3_600 }]),
  )
  t.is(results.indexOf(false), aliasLimits.targets - 1)
  t.deepEqual(aliases.originsOf('a', 'quiet.example'), ['quiet.test'])
  t.true(aliases.lines().length <= aliasLimits.targets)
})

test('an expired address stays while its name resolves to it or no server answers', async (t) => {
  const answers: Record<string, string[] | undefined> = {
    'same.test': ['44.1.0.0'],
    'moved.test': ['44.1.0.9'],
  }
  const worker: AddressWorker = {
    open: async () => {},
    close: async () => {},
    release: async (all) => all.map(() => true),
    resolve: async (_, name) => answers[name],
  }
  const { file, scope } = start(t)
  const addresses = new ResolvedAddresses(scope, file, worker, 60)
  for (const [at, name] of ['same.test', 'unknown.test', 'moved.test'].entries())
    await addresses.add('a', name, grant(at))
  const left = () =>
    addresses
      .resolvedBy('a')
      .map(({ name }) => name)
      .sort()
  await eventually(t, left, ['same.test', 'unknown.test'])
  answers['unknown.test'] = []
  await eventually(t, left, ['same.test'])
  t.deepEqual(addresses.expiredNamesOf('a', '44.1.0.2'), ['moved.test'])
  await addresses.add('a', 'moved.test', grant(2))
  t.deepEqual(addresses.expiredNamesOf('a', '44.1.0.2'), [])
})

test('a sweep asks a bounded number of questions for each container, and all names in turn', async (t) => {
  const asked: string[] = []
  const sweeps: number[] = []
  const worker: AddressWorker = {
    open: async () => {},
    close: async () => {},
    release: async (all) => {
      sweeps.push(asked.length)
      return all.map(() => false)
    },
    // Only the other container gets an answer, so each sweep ends with a call of `release`.
    resolve: async (endpoint, name) => (endpoint === 'b' ? [] : void asked.push(name)),
  }
  const { file, scope } = start(t)
  const addresses = new ResolvedAddresses(scope, file, worker, 1)
  const count = 2 * limits.rechecks + 1
  void addresses.add('b', 'b.test', grant(0))
  for (let at = 0; at < count; at++) void addresses.add('a', `n${at}.test`, grant(at))
  await eventually(t, () => new Set(asked).size, count)
  t.true(sweeps.length >= 2)
  t.true(sweeps.every((total, at) => total - (sweeps[at - 1] ?? 0) <= limits.rechecks))
})

test('only the latest removed addresses are remembered, until their endpoint is deleted', async (t) => {
  const addresses = start(t).open()
  for (let at = 0; at <= limits.perEndpoint; at++) await addresses.add('a', 'x.test', grant(at))
  const remembered = () =>
    Array.from({ length: limits.batch }, (_, at) => formatIp(0x2c01_0000 + at)).filter(
      (address) => addresses.expiredNamesOf('a', address).length > 0,
    ).length
  await eventually(t, remembered, limits.expired)
  addresses.forget('a')
  t.is(remembered(), 0)
})

test('a full table evicts the oldest idle addresses', async (t) => {
  const addresses = start(t, (address) => address === '44.1.0.0').open()
  for (let at = 0; at < limits.perEndpoint + 10; at++)
    if (!(await addresses.add('a', 'x.test', grant(at)))) t.fail(`address ${at} was rejected`)
  t.true(addresses.members().length <= limits.perEndpoint)
  t.deepEqual(addresses.namesOf('a', '44.1.0.0'), ['x.test'])
  t.deepEqual(addresses.namesOf('a', '44.1.0.1'), [])
})

test('a busy name evicts only its own addresses', async (t) => {
  const addresses = start(t).open()
  await addresses.add('a', 'api.test', grant(0))
  await addresses.add('a', 'other.test', [{ address: '44.9.0.1', ttlS: 0, groups: ['other'] }])
  await addresses.add('a', 'shared.test', grant(1))
  for (let at = 1; at < limits.perEndpoint + 10; at++)
    if (!(await addresses.add('a', 'bucket.test', grant(at)))) t.fail(`address ${at} was rejected`)
  t.deepEqual(
    ['44.1.0.0', '44.9.0.1', '44.1.0.1', '44.1.0.2'].map((at) => addresses.namesOf('a', at)),
    [['api.test'], ['other.test'], ['bucket.test', 'shared.test'], []],
  )
})

test('the many names of one entry do not evict the addresses of another entry', async (t) => {
  const addresses = start(t).open()
  const grants = [1, 2, 3].map((at) => ({ address: `44.9.0.${at}`, ttlS: 0, groups: ['api'] }))
  await addresses.add('a', 'api.test', grants)
  for (let at = 0; at < limits.perEndpoint + 10; at++)
    await addresses.add('a', `n${at}.test`, grant(at))
  t.deepEqual(addresses.namesOf('a', '44.1.0.0'), [])
  t.is(addresses.members().filter(({ group }) => group === 'api').length, grants.length)
})

test('the next agent knows the targets of CNAME records, until their endpoint is deleted', (t) => {
  const { open } = start(t)
  const first = open()
  for (const endpoint of ['a', 'b'])
    first.aliases.add(endpoint, ['www.test', '*.test'], [{ text: 'edge.example', ttlS: 3_600 }])
  first.forget('b')
  const { aliases } = open()
  t.deepEqual(aliases.originsOf('a', 'edge.example'), ['www.test', '*.test'])
  t.deepEqual(aliases.originsOf('b', 'edge.example'), [])
})

test('a lookup fails if all addresses have connections, but only for that container', async (t) => {
  const addresses = start(t, () => true).open()
  for (let at = 0; at < limits.perEndpoint; at++) await addresses.add('a', 'x.test', grant(at))
  t.false(await addresses.add('a', 'x.test', grant(limits.perEndpoint)))
  t.deepEqual([...addresses.full], ['a'])
  t.true(await addresses.add('a', 'x.test', grant(0)))
  t.true(await addresses.add('b', 'x.test', grant(0)))
})

test('a file that cannot be written is a problem until a write succeeds', async (t) => {
  const { file, scope, open } = start(t)
  mkdirSync(`${file}.new`)
  t.true(await open().add('a', 'one.test', grant(1)))
  await setImmediate()
  t.deepEqual(await codesOf(scope), ['dns-addresses-unsaved'])
  rmSync(`${file}.new`, { recursive: true })
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
  t.deepEqual(open().namesOf('a', '44.1.0.1'), ['one.test'])
})

test('a file that cannot be read is not overwritten', async (t) => {
  const { file, scope, open } = start(t)
  await open().add('a', 'old.test', grant(1))
  renameSync(file, `${file}.kept`)
  symlinkSync(join(file, '..'), file)
  t.true(await open().add('a', 'new.test', grant(2)))
  await setImmediate()
  t.deepEqual(await codesOf(scope), ['file-read-failed'])
  renameSync(`${file}.kept`, file)
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
  t.like(open().resolvedBy('a'), [{ name: 'old.test' }, { name: 'new.test' }])
})
