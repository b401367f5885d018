/** Persistence of the results of health checks. */

import createDebug from 'debug'
import type { MemberHealth } from '../../forwarder/health.ts'
import { errorMessage } from '../../text/error.ts'
import type { Store } from '../../topology/store/store.ts'

const log = createDebug('midonet:health')

/** Stores the status of a pool member, unless the member was deleted or already has that status. */
export async function writeMemberHealth(
  store: Store,
  { member, status }: MemberHealth,
): Promise<void> {
  try {
    await store.transact((draft) => {
      const known = draft.get('poolMember', member)
      if (known !== undefined && known.status !== status)
        draft.put('poolMember', { ...known, status })
    })
    log('member %s is %s', member, status)
  } catch (error) {
    // The next health check reports the status again.
    log('member %s: %s', member, errorMessage(error))
  }
}
