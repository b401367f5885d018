/** A fixture with one host, network `red`, endpoint `first`, a scripted Docker and a clock. */

import type { ExecutionContext } from 'ava'
import {
  type DockerContainer,
  DockerError,
  type DockerNetwork,
} from '../../driver/engine/docker.ts'
import type { DockerEngine } from '../../driver/engine/docker-swarm.ts'
import { KnownEngine } from '../../driver/engine/known-engine.ts'
import type { SandboxState } from '../../driver/reconcile/finding.ts'
import { limits, Reconciler, type ReconcilerTimers } from '../../driver/reconcile/reconciler.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { contextOf, dockerId, hostId } from './agent.ts'

/** The id of the fixture's network. */
export const red = dockerId(1)
/** The id of the fixture's endpoint. */
export const first = dockerId(2)
/** The name of the endpoint's host link. */
export const link = 'mn00000002000'

/** Creates the fixture. `attached` specifies whether a container has the peer of the endpoint's link. */
export async function startReconciler(
  t: ExecutionContext,
  docker: readonly DockerNetwork[],
  { attached = true, timers = {} }: { attached?: boolean; timers?: ReconcilerTimers } = {},
) {
  const clock = { ms: 1_000_000 }
  const context = await contextOf(t, () => clock.ms)
  const { store, links } = context
  const engine: DockerEngine = { id: 'engine-1', swarm: 'none' }
  const none: readonly string[] = []
  const noContainers: readonly DockerContainer[] = []
  const fake = {
    networks: docker,
    containers: noContainers,
    /** The output of `docker inspect` by container id or name. */
    descriptions: new Map<string, object>([['c1', { State: { Running: true } }]]),
    sandbox: undefined as SandboxState | undefined,
    engine,
    unreachable: false,
    requests: 0,
    expected: none,
    changed: () => {},
  }
  await store.transact((draft) => {
    const mac = '02:6d:0a:01:00:02'
    draft.put('host', { id: hostId, name: 'h' })
    draft.put('bridge', { id: red, adminUp: true })
    draft.put('network', {
      id: red,
      bridge: red,
      ownsBridge: true,
      subnets: [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1/24' }],
      subnets6: [],
      internal: false,
      gatewayMode: 'virtual',
      mtu: 1500,
      options: {},
    })
    const stations = [{ mac, addresses: ['10.1.0.2'] }]
    draft.put('port', { id: first, kind: 'bridge', bridge: red, adminUp: true, stations })
    draft.put('endpoint', {
      id: first,
      network: red,
      host: hostId,
      mac,
      address: '10.1.0.2/24',
      interface: link,
      sandbox: '/run/docker/netns/1',
      publications: [],
    })
    draft.put('binding', { id: first, host: hostId, interface: link })
  })
  links.createVeth({ name: link, peerName: 'mp00000002000', mtu: 1500 })
  if (attached) links.take('mp00000002000')
  const held = new DeletionGuard(() => clock.ms)
  const known = new KnownEngine()
  const reconciler = new Reconciler({
    ready: Promise.resolve(context),
    driver: 'midonet',
    held,
    engine: known,
    timers,
    readSandbox: () => fake.sandbox,
    now: () => clock.ms,
    docker: {
      async networks(_, expected) {
        fake.expected = expected ?? []
        fake.requests++
        if (fake.unreachable) throw new DockerError('Docker does not respond')
        return fake.networks
      },
      engine: async () => fake.engine,
      containers: async () => fake.containers,
      describe: async (id) => fake.descriptions.get(id),
      watch(changed) {
        fake.changed = changed
        return () => {}
      },
    },
  })
  t.teardown(() => reconciler.stop())
  /** Runs two passes that are far enough apart to confirm a finding. */
  const twice = async () => {
    await reconciler.pass()
    clock.ms += limits.confirmMs
    await reconciler.pass()
  }
  /** Runs the periodic passes until the grace period has ended. */
  const later = async () => {
    for (let ms = 0; ms < limits.gracePeriodMs + limits.passMs; ms += limits.passMs) {
      clock.ms += limits.passMs
      await reconciler.pass()
    }
  }
  const reports = () => reconciler.repairs.map(({ what }) => what)
  return { store, links, clock, fake, context, reconciler, held, known, twice, later, reports }
}
