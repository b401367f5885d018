/** The decisions of `midonet cluster encrypt on`, and the description of the traffic between hosts. */
import test, { type ExecutionContext } from 'ava'
import type { ClusterHostStatus } from '../../api/cluster.ts'
import { stepOf } from '../../cli/midonet/cluster-encrypt.ts'
import { generateKey } from '../../cluster/encryption/key.ts'
import { type CheckedHost, readinessOf } from '../../cluster/encryption/readiness.ts'
import { writesFor } from '../../cluster/encryption/record.ts'
import { type Answer, judge, limits, mayFinish, Rollout } from '../../cluster/encryption/rollout.ts'
import type { Member } from '../../cluster/member.ts'
import { describeTunnel } from '../../cluster/monitor.ts'
import { describeTraffic } from '../../cluster/tunnels.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { addHost } from './cluster-world.ts'

async function threeHosts(): Promise<Store> {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    for (const id of ['h1', 'h2', 'h3']) addHost(draft, id)
  })
  return store
}

/** Writes what the agent of a host writes in a mode. */
function encrypt(store: Store, id: string, mode: 'migrate' | 'on', isMember = true) {
  const { publicKey } = generateKey()
  const n = id.slice(1)
  const key = { id, publicKey, address: `198.19.128.${n}/20`, endpoint: `192.0.2.${n}:51872`, mode }
  return store.transact((draft) => {
    for (const write of writesFor(draft, id, { key, isMember, allowsClear: mode !== 'on' }))
      write(draft)
  })
}

function hostWith(settings: CheckedHost['settings'], ...routes: string[]): CheckedHost {
  // The interface exists, so that the check does not bind the UDP port of this machine.
  const links = {
    find: () => ({}),
    routes: () => routes.map((dst) => ({ dst, interface: 'eth0' })),
  }
  return { settings, links: links as unknown as CheckedHost['links'] }
}

test('traffic counts as encrypted only when no host can send in the clear to another', async (t) => {
  const store = await threeHosts()
  const tunnel = (other: string) => describeTunnel(store, 'h1', other, [])
  t.deepEqual(describeTraffic(store, undefined), { encrypts: false, unencrypted: [] })
  t.deepEqual(describeTraffic(store, 'h1'), { encrypts: false, unencrypted: ['h2', 'h3'] })
  await encrypt(store, 'h1', 'migrate')
  await encrypt(store, 'h2', 'migrate')
  await encrypt(store, 'h3', 'migrate', false)
  t.deepEqual(describeTraffic(store, undefined), { encrypts: false, unencrypted: ['h3'] })
  t.deepEqual(tunnel('h2'), { state: 'unknown', isEncrypted: true, transport: 'UDP 51872' })
  t.deepEqual(tunnel('h3'), { state: 'unknown', isEncrypted: false, transport: 'UDP 4789' })
  await encrypt(store, 'h1', 'on')
  t.is(tunnel('h3').state, 'none')
  await encrypt(store, 'h3', 'migrate')
  t.deepEqual(describeTraffic(store, 'h1'), { encrypts: true, unencrypted: [] })
})

test('a host takes the last step only when all hosts that are present use WireGuard', async (t) => {
  const store = await threeHosts()
  const [none, third] = [() => false, (id: string) => id === 'h3']
  await encrypt(store, 'h1', 'migrate')
  await encrypt(store, 'h2', 'migrate', false)
  t.false(mayFinish(store, 'h1', third))
  await encrypt(store, 'h2', 'migrate')
  t.false(mayFinish(store, 'h1', none))
  t.true(mayFinish(store, 'h1', third))
  t.false(mayFinish(store, 'h3', third))
})

test('a host names each reason why it cannot encrypt', async (t) => {
  const store = await threeHosts()
  const check = async (host: CheckedHost, isSupported = true) =>
    (await readinessOf(host, store, isSupported)).obstacles.join('\n')
  t.is(await check(hostWith({}, '0.0.0.0/0', '128.0.0.0/1', '10.0.0.0/8')), '')
  t.is(await check(hostWith({ encrypt: 'on' })), '')
  t.regex(
    await check(hostWith({ encrypt: 'off' }), false),
    /encrypt=off; remove it.*\n.*no WireGuard/,
  )
  t.regex(await check(hostWith({ encrypt: 'migrate' })), /encrypt=migrate; remove it/)
  t.regex(
    await check(hostWith({}, '198.18.0.0/15')),
    /overlaps the route to 198.18.0.0\/15.*SUBNET/,
  )
  const own = hostWith({ encryptSubnet: '10.200.0.0/20' }, '198.18.0.0/15')
  t.is(await check(own), '')
  await encrypt(store, 'h2', 'migrate')
  t.regex(await check(own), /^the cluster uses the inner subnet 198.19.128.0\/20/)
  t.regex(await check(hostWith({}, '198.18.0.0/15')), /remove that route$/)
})

test('an obstacle on any host stops the rollout, and a host that is down does not', async (t) => {
  const store = await threeHosts()
  const ready = { obstacles: [], subnet: '198.19.128.0/20' }
  const decide = (...answers: Answer[]) =>
    judge(
      store,
      new Map(answers.map((answer, at) => [{ id: `h${at + 1}`, name: `h${at + 1}` }, answer])),
    )
  t.deepEqual(decide(ready, ready, ready), [])
  t.regex(
    decide(ready, 'down', { unreachable: 'no response' }).join('\n'),
    /h2 is down.*\n.*h3 could not/,
  )
  t.throws(() => decide(ready, 'down', { ...ready, obstacles: ['no WireGuard'] }), {
    message: /nothing was changed:\n {2}host h3: no WireGuard$/,
  })
  t.throws(() => decide(ready, { ...ready, subnet: '10.200.0.0/20' }), {
    message: /subnets differ/,
  })
  await encrypt(store, 'h2', 'on')
  t.deepEqual(decide(ready, 'down'), [])
})

test('the command ends when every host has the mode on and a working tunnel', (t) => {
  const step = (encryption: string, state: string, isEncrypted: boolean) =>
    stepOf([
      { name: 'h1', encryption: 'on' },
      { name: 'h2', encryption, tunnel: { state, isEncrypted } },
    ] as unknown as ClusterHostStatus[])
  t.is(step('off', 'up', false), 'waiting for a key from h2')
  t.is(step('migrate', 'up', false), 'waiting for an encrypted tunnel to h2')
  t.is(step('migrate', 'up', true), 'waiting for the end of unencrypted traffic on h2')
  t.is(step('on', 'down', true), 'waiting for a reply through the tunnel from h2')
  t.is(step('on', 'up', true), undefined)
})

/** Starts the rollout on h1 in the mode migrate. `steps` receives the changes with which the agent restarts. */
async function startMigrating(t: ExecutionContext) {
  const store = await threeHosts()
  const clock = new VirtualClock()
  const steps: object[] = []
  const member = {
    host: { hostId: 'h1', settings: {} },
    membership: { encrypts: false, migrates: true },
    restartWith(change: object) {
      Object.assign(this.membership, change)
      return steps.push(change) > 0
    },
  }
  new Rollout(scopeOf(t, { clock }), member as unknown as Member, store)
  return { store, clock, steps }
}

test('a migrating host waits a minute for a host that is down, and for any time for one that runs', async (t) => {
  const { store, clock, steps } = await startMigrating(t)
  for (const id of ['h1', 'h2']) await encrypt(store, id, 'migrate')
  await clock.advance(10 * limits.absentMs)
  await store.transact((draft) => draft.delete('hostAlive', 'h3'))
  await clock.advance(limits.absentMs - limits.checkMs)
  t.deepEqual(steps, [])
  await clock.advance(10 * limits.absentMs)
  t.deepEqual(steps, [{ encrypts: true, migrates: undefined }])
})

test('a host does not restart at the moment at which the traffic moves into WireGuard', async (t) => {
  const { store, clock, steps } = await startMigrating(t)
  for (const id of ['h1', 'h2']) await encrypt(store, id, 'migrate')
  await clock.advance(limits.absentMs)
  await encrypt(store, 'h3', 'migrate')
  await clock.advance(4_000)
  t.deepEqual(steps, [])
  await clock.advance(limits.checkMs)
  t.deepEqual(steps, [{ encrypts: true, migrates: undefined }])
})
