/**
 * A host that runs only a gateway, with two routers in an in-memory store, for gateway.test.ts. For each line
 * of input, it prints the current uplinks and repairs as JSON.
 */

import { createInterface } from 'node:readline'
import { monitorLinks } from '../../../datapath/linux/link-monitor.ts'
import { removeAll, startGateway } from '../../../gateway/gateway.ts'
import { desiredState } from '../../../gateway/host/desired.ts'
import { kernelSettings, runCommand } from '../../../gateway/host/exec.ts'
import { findDroppingChains, readForwardChains } from '../../../gateway/host/forward/foreign.ts'
import { HostNetworkCache } from '../../../gateway/host/network.ts'
import { Scope } from '../../../runtime/scope.ts'
import { DeletionGuard } from '../../../topology/deletion-guard.ts'
import {
  host as hostId,
  openTopology,
  publish,
  putEndpoint,
  putNetwork,
} from '../../gateway/topology.ts'

const links = monitorLinks()
const store = await openTopology((draft) => {
  putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
  putNetwork(draft, 'blue', 'r2', '10.2.0.0/24')
  putEndpoint(draft, 'web', 'red', '10.1.0.5/24', [
    publish('tcp 8080 80'),
    publish('tcp 127.0.0.1:8081 80'),
  ])
})
const scope = new Scope()
const deletionGuard = new DeletionGuard()
const gateway = startGateway(scope, { store, links, hostId, deletionGuard, checkMs: 1_000 })

for await (const line of createInterface({ input: process.stdin })) {
  let left: readonly string[] = []
  if (line === 'remove') {
    await scope.close()
    left = await removeAll({ links })
  } else await gateway.settled(store.revision)
  const uplinks = store.list('uplink').map((uplink) => {
    const port = store.get('port', uplink.id)
    const mac = port?.kind === 'router' ? port.mac : ''
    return { ...uplink, mac, address: port?.kind === 'router' ? port.addresses[0] : '' }
  })
  const { passes } = gateway
  const { repairs } = scope.health
  const status = { problems: await scope.health.problems() }
  const chains = line === 'evaluate' ? await readForwardChains(runCommand, kernelSettings, 4) : []
  const dropping = findDroppingChains(
    chains,
    4,
    desiredState(store, hostId),
    new HostNetworkCache(links).read(),
  )
  console.log(JSON.stringify({ uplinks, repairs, passes, dropping, left, status }))
}
await scope.close()
