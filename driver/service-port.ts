/** The port of one of the agent's proxies. It is alone on a bridge, because the simulator bypasses all devices. */
import type { Binding } from '../topology/model.ts'
import type { Store } from '../topology/store/store.ts'
import { bindPort } from '../topology/tunnel.ts'

/** Creates or deletes the port and its bridge, which have the id of the binding. @throws StoreError */
export async function reconcileServicePort(
  store: Store,
  binding: Binding,
  isWanted: boolean,
): Promise<void> {
  const { id } = binding
  if ((store.get(isWanted ? 'binding' : 'port', id) !== undefined) === isWanted) return
  await store.transact(
    (draft) => {
      if (isWanted) {
        draft.put('bridge', { id, adminUp: true })
        draft.put('port', { id, kind: 'bridge', bridge: id, adminUp: true })
        bindPort(draft, binding)
      } else for (const kind of ['binding', 'port', 'bridge'] as const) draft.delete(kind, id)
    },
    { isCleanup: !isWanted },
  )
}
