/**
 * The meaning of an endpoint's egress list (topology/policy/name-check.ts). A rule that checks the server name resets
 * the connections that were opened without it, so a container keeps the meaning with which it has started. The
 * endpoint records it, because the agent of any host compiles the list again when a stored list changes.
 */
import { TopologyError } from '../../../topology/error.ts'
import { mayWriteFormat } from '../../../topology/host-format.ts'
import type { Endpoint } from '../../../topology/model.ts'
import { otherEndpointsOf } from '../../../topology/policy/in-force.ts'
import { type Meaning, spell } from '../../../topology/policy/name-check.ts'
import { withCurrentLists } from '../../../topology/policy/stored.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { checkFormat } from '../../../topology/validate/format.ts'
import { DriverError } from '../../error.ts'
import { isHeld } from './hold.ts'

/** Returns the meaning of an egress list that an endpoint gets now. `endpoint` has the sandbox that it joins. */
export function meaningFor(reader: Reader, endpoint: Endpoint): Meaning {
  const stored = reader.get('endpoint', endpoint.id)
  const isChecked = stored?.checksNames === true
  if (isChecked && stored.sandbox !== undefined) return { checksNames: true }
  const hasEarlierList = (one: Endpoint | undefined) =>
    one?.policy?.egress !== undefined && !one.checksNames && !isHeld(reader, one.id)
  if ([stored, ...otherEndpointsOf(reader, endpoint)].some(hasEarlierList)) return {}
  return { checksNames: isChecked || mayWriteFormat(reader, endpoint.host) }
}

/**
 * Returns an endpoint with the meaning of its egress list, and with the list as that meaning spells it.
 * @throws DriverError if an agent of the cluster cannot read an entry
 */
export function withMeaning(reader: Reader, endpoint: Endpoint): Endpoint {
  const { checksNames: _, ...rest } = endpoint
  const { policy, writtenPolicy } = rest
  checkReadable(reader, rest)
  if (policy?.egress === undefined) return rest
  if (meaningFor(reader, endpoint).checksNames) return { ...rest, checksNames: true }
  if (writtenPolicy === undefined) return { ...rest, policy: spelled(policy, {}) }
  return withCurrentLists(reader, { ...rest, writtenPolicy: spelled(writtenPolicy, {}) })
}

/** The store would refuse it too, but only a DriverError is reported as the container's problem. */
function checkReadable(reader: Reader, value: Endpoint): void {
  const { id } = value
  try {
    checkFormat({ kind: 'endpoint', id, value, before: reader.get('endpoint', id) }, reader)
  } catch (error) {
    if (!(error instanceof TopologyError)) throw error
    throw new DriverError('INVALID_OPTION', `midonet: ${error.message}`, { cause: error })
  }
}

/** Returns lists as an endpoint with a meaning stores them. */
export function spelled<Lists extends { readonly egress?: readonly string[] | undefined }>(
  lists: Lists,
  meaning: Meaning,
): Lists {
  return lists.egress === undefined ? lists : { ...lists, egress: spell(lists.egress, meaning) }
}
