/** A forwarder with an in-memory datapath, for the topology that a driver has written. */

import { Forwarder } from '../../forwarder/forwarder.ts'
import { noDevices } from '../../forwarder/tunnels.ts'
import { kinds } from '../../topology/model.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { hostId } from './agent.ts'

/** Creates a forwarder from the contents of a store. */
export function forwarderOf(store: Store): Forwarder {
  const datapath = new MemoryDatapath({ now: () => 0 })
  const forwarder = new Forwarder({
    datapath,
    host: hostId,
    now: () => 0,
    epoch: 1,
    tunnels: noDevices,
  })
  const changes = kinds.flatMap((kind) =>
    store.list(kind).map((value) => ({ kind, id: value.id, value, before: undefined }) as Change),
  )
  forwarder.apply({ revision: 1, changes })
  return forwarder
}
