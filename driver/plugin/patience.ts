/**
 * Waiting for a slow store. Docker does not repeat a call that fails, so the calls that create a network or start a
 * container wait for most of the time that Docker gives them. Calls that remove something do not wait, because the
 * reconciler completes their work.
 */

import type { Store } from '../../topology/store/store.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import type { Call, CallContext } from './call.ts'

/** How long a transaction waits. It leaves time to respond within the limit of server.ts. */
const waitMs = 17_000

/** EndpointOperInfo writes nothing, but reads an index that CreateEndpoint fills. */
const creating = /\.(Request\w+|Create\w+|EndpointOperInfo|Join|ProgramExternalConnectivity)$/

/** Returns the handlers, of which those that create something wait for the store. */
export function patientCalls(
  calls: Readonly<Record<string, Call>>,
): Readonly<Record<string, Call>> {
  const patient =
    (call: Call): Call =>
    (context, body) =>
      call(patientContext(context), body)
  return Object.fromEntries(
    Object.entries(calls).map(([name, call]) => [name, creating.test(name) ? patient(call) : call]),
  )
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
