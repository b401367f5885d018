/** A core for the features of policy/ and diagnostics/. Its worker never starts, and its Docker socket does not exist. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Core } from '../../core/core.ts'
import { readSettings } from '../../core/settings.ts'
import { type SupervisorDependencies, WorkerSupervisor } from '../../core/worker/supervisor.ts'
import { Inspections } from '../../driver/container/inspections.ts'
import { ContainerRecords } from '../../driver/container/records.ts'
import { Selector } from '../../driver/container/select.ts'
import { openDocker } from '../../driver/engine/docker.ts'
import { DockerMirror } from '../../driver/engine/mirror.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { Scope } from '../../runtime/scope.ts'
import { HostQueries } from '../../topology/host-queries.ts'
import { Liveness } from '../../topology/liveness.ts'
import type { Store } from '../../topology/store/store.ts'
import { FakeLinks } from '../driver/fake-links.ts'

/** Returns the core. Its state directory is removed when the scope closes. */
export function coreOf(scope: Scope, store: Store, hostId = 'h1'): Core {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-core-'))
  scope.onClose(() => rmSync(dir, { recursive: true, force: true }))
  const dockerSocket = join(dir, 'docker.sock')
  const settings = {
    ...readSettings({}, join(dir, 'none')),
    stateDir: dir,
    runDir: dir,
    dockerSocket,
  }
  const docker = new DockerMirror(scope, {
    client: openDocker(dockerSocket),
    store,
    host: hostId,
    driver: 'midonet',
  })
  const liveness = new Liveness(scope, store, hostId, async () => true)
  // A supervisor that is not started reads no other dependency.
  const forwarding = new WorkerSupervisor(scope, {
    store,
    liveness: liveness as SupervisorDependencies['liveness'],
    settings: { hostId },
  } as SupervisorDependencies)
  const links = Object.assign(new FakeLinks(), { watch: () => () => {} })
  const records = new ContainerRecords(scope, { store, stateDir: dir })
  const inspections = new Inspections(scope, { docker, store, records })
  const core = {
    settings,
    timers: {},
    hostId,
    store,
    liveness,
    queries: new HostQueries(scope, store, hostId),
    links,
    docker,
    containers: {
      records,
      inspections,
      amendments: { latestOf: () => undefined },
      notes: () => [],
      closures: { problems: [] },
      unfilteredOf: async () => [],
    },
    selector: new Selector({ reader: store, names: docker.names, records }),
    engineDns: {
      given: new Emitter(),
      daemon: () => ({ servers: [], search: [], isInForce: true }),
      leaksQueries: () => false,
    },
    names: docker.names,
    forwarding,
    driverCalls: new Emitter(),
    proxiedClients: new Emitter(),
    reconciler: { passes: 0 },
    gateway: { passes: 0 },
  }
  // The tests follow no packet through the host, which would need the rest of the gateway and the sandboxes.
  return core as unknown as Core
}
