/** A fixture with one host, network `red`, endpoint `first`, a scripted Docker and a clock. */

import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import type { DriverState } from '../../driver/context.ts'
import type { DockerNetwork } from '../../driver/engine/docker.ts'
import { KnownEngine } from '../../driver/engine/known-engine.ts'
import type { SandboxState } from '../../driver/reconcile/finding.ts'
import {
  limits,
  Reconciler,
  type ReconcilerDependencies,
  type ReconcilerTimers,
} from '../../driver/reconcile/reconciler.ts'
import type { Clock } from '../../runtime/clock.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { directoryOf, repairsOf, scopeOf } from '../runtime/scope.ts'
import { manualClock } from '../runtime/virtual-clock.ts'
import { contextOf, dockerId, hostId } from './agent.ts'
import { FakeDocker } from './fake-docker.ts'

/** The id of the fixture's network. */
export const red = dockerId(1)
/** The id of the fixture's endpoint. */
export const first = dockerId(2)
/** The name of the endpoint's host link. */
export const link = 'mn00000002000'

/** Starts a reconciler and its mirror. */
export function reconcilerOn(
  t: ExecutionContext,
  context: DriverState,
  fake: FakeDocker,
  { clock, ...more }: { clock: Clock } & Partial<ReconcilerDependencies>,
) {
  const path = join(directoryOf(t), 'docker-engine')
  const scope = scopeOf(t, { clock })
  const deletionGuard = new DeletionGuard(() => clock.now())
  const known = new KnownEngine(scope, path)
  const docker = fake.mirror(scope, context)
  const reconciler = new Reconciler(scope, {
    state: { ...context, report: (what) => scope.health.recordRepair(what) },
    docker,
    containers: fake.records(scope, docker, context, directoryOf(t)),
    linkEvents: new Emitter(),
    driver: 'midonet',
    deletionGuard,
    engine: known,
    ...more,
  })
  const problems = () => scope.health.problems()
  return { scope, reconciler, deletionGuard, known, problems, reports: () => repairsOf(scope) }
}

/**
 * Creates the fixture. `attached` specifies whether a container has the peer of the endpoint's link.
 * Passes run by themselves only on a `running` clock.
 */
export async function startReconciler(
  t: ExecutionContext,
  docker: readonly DockerNetwork[],
  {
    attached = true,
    timers = {},
    running,
  }: { attached?: boolean; timers?: ReconcilerTimers; running?: Clock } = {},
) {
  const clock = manualClock()
  const context = await contextOf(t, () => clock.ms)
  const { store, links } = context
  const fake = Object.assign(new FakeDocker(), { sandbox: undefined as SandboxState | undefined })
  fake.networks = docker
  fake.descriptions.set('c1', { State: { Running: true } })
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
  const readSandbox = () => fake.sandbox ?? 'gone'
  const started = reconcilerOn(t, context, fake, { clock: running ?? clock, timers, readSandbox })
  const { reconciler } = started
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
  return { ...started, store, links, clock, fake, context, twice, later }
}
