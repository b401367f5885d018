/**
 * Waiting for a slow store. Docker does not repeat a call that fails, so the calls wait for most of the time that
 * Docker gives them. It ignores a failed removal, whose name, subnet or address would then stay in use until the
 * reconciler deletes it.
 */

import { waitForStore } from '../../topology/store/outage.ts'
import type { Store } from '../../topology/store/store.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import type { Call, CallContext } from './call.ts'

/** How long a call waits. It leaves time to respond within the limit of server.ts. */
const waitMs = 17_000

/** EndpointOperInfo writes nothing, but reads an index that CreateEndpoint fills. */
const creating = /\.(Request\w+|Create\w+|EndpointOperInfo|Join|ProgramExternalConnectivity)$/
const removing = /\.(Release\w+|Delete\w+|Leave|RevokeExternalConnectivity)$/

/** Returns the handlers, of which those that create or remove something wait for the store. */
export function patientCalls(
  calls: Readonly<Record<string, Call>>,
): Readonly<Record<string, Call>> {
  return Object.fromEntries(
    Object.entries(calls).map(([name, call]) => [name, patientCall(name, call)]),
  )
}

function patientCall(name: string, call: Call): Call {
  if (creating.test(name)) return (context, body) => call(patientContext(context), body)
  if (!removing.test(name)) return call
  // Leave and DeleteEndpoint respond before their commits, which would lose their order if they were repeated.
  return async (context, body) => {
    const { store } = context
    if (store.problem?.code === 'store-unreachable') await waitForStore(store, waitMs)
    return call(context, body)
  }
}

/** All calls share one view of the store, because indexes are cached by the identity of their store. */
const patientContext = cachedByIdentity((context: CallContext): CallContext => {
  const transact: Store['transact'] = (work, options) =>
    context.store.transact(work, { waitMs, ...options })
  const store = new Proxy(context.store, {
    get(target, key) {
      const value: unknown = key === 'transact' ? transact : Reflect.get(target, key)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
  return { ...context, store }
})
