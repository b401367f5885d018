/** Sequences of failures, and the hosts to which a name leads a fourth host after each step. */
import test, { type ExecutionContext } from 'ava'
import { remoteContainers } from '../../driver/dns/registry.ts'
import { limits, Takeovers } from '../../driver/dns/takeovers.ts'
import { createEndpoint, deleteEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { Scope } from '../../runtime/scope.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { contextOf, dockerId } from './agent.ts'
import { FakeLiveness } from './fake-liveness.ts'

async function open(t: ExecutionContext) {
  const { store } = await contextOf(t)
  const clock = new VirtualClock()
  const root = scopeOf(t, { clock })
  const liveness = new FakeLiveness()
  const agents = new Map<number, Scope>()
  const steps: Record<string, (number: number, host: string) => unknown> = {
    boot(number, host) {
      const scope = new Scope(root)
      agents.set(number, scope)
      liveness.dead.delete(host)
      new Takeovers(scope, { store, host }, liveness)
    },
    die: (number, host) => liveness.dead.add(host) && agents.get(number)?.close(),
    start: (number, host) =>
      store.transact((draft) => {
        const [id, network, address] = [
          dockerId(100 + number),
          dockerId(number),
          `10.7.0.1${number}/24`,
        ]
        createEndpoint(draft, {
          id,
          network,
          host,
          address,
          address6: undefined,
          mac: undefined,
          securityGroups: [],
        })
        draft.put('dockerName', { id, host, names: [`db-${number}`, 'db'] })
      }),
    stop: (number) => store.transact((draft) => deleteEndpoint(draft, dockerId(100 + number))),
    wait: () => clock.advance(limits.absenceMs + limits.checkMs),
  }
  for (const number of [1, 2, 3, 4]) {
    const [id, hostId] = [dockerId(number), `h${number}`]
    await store.transact((draft) => {
      draft.put('host', { id: hostId, name: hostId })
      const options = readNetworkOptions({ 'org.midonet.bridge': 'shop' })
      const subnets = [{ subnet: '10.7.0.0/24', gateway: '10.7.0.1/24' }]
      createNetwork(draft, {
        id,
        options,
        subnets,
        subnets6: [],
        host: [],
        hostId,
        newId: () => 'shop',
      })
      draft.put('dockerName', { id, host: hostId, names: ['shop'] })
    })
    steps.boot?.(number, hostId)
  }
  return async (words: string) => {
    for (const [name = '', number] of words.split(', ').map((step) => step.split(' '))) {
      await steps[name]?.(Number(number), `h${number}`)
      liveness.changes.emit()
      await clock.advance(1_000)
    }
    const entries = [...remoteContainers({ store, host: 'h4' }, liveness).values()].flat()
    const hostsOf = (field: 'names' | 'laterNames') =>
      entries
        .flatMap((entry) => (entry[field].includes('db') ? entry.address.slice(-1) : []))
        .sort()
        .join()
    t.is((await codesOf(root)).includes('name-on-two-hosts'), hostsOf('laterNames') !== '')
    return [hostsOf('names'), hostsOf('laterNames')]
  }
}

const moved = 'start 1, wait, die 1, start 2'
const replicas = 'start 1, start 2, wait'

for (const [sequence, first, later] of [
  ['start 1, die 1', '1', ''],
  [moved, '2', ''],
  [`${moved}, boot 1`, '2', '1'],
  [`${moved}, boot 1, stop 1, start 1, stop 2, start 2, wait`, '2', '1'],
  [`${moved}, boot 1, stop 2`, '1', ''],
  [`${moved}, boot 1, die 2`, '1', ''],
  [`${moved}, boot 1, stop 1, wait, start 1`, '1,2', ''],
  [`${moved}, die 2, start 3, boot 1, boot 2`, '3', '1,2'],
  [`${moved}, die 2, boot 1, stop 1, wait, start 1, boot 2`, '1', '2'],
  [`${replicas}, die 1`, '2', ''],
  [`${replicas}, die 1, stop 2, start 2, boot 1`, '1,2', ''],
  [`${replicas}, die 1, die 2, boot 2, stop 2, start 2, boot 1`, '1,2', ''],
  [`${replicas}, die 1, start 3, boot 1`, '2,3', '1'],
] as const)
  test(sequence, async (t) => {
    t.deepEqual(await (await open(t))(sequence), [first, later])
  })
