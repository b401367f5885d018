/**
 * The meaning of an endpoint's egress list (topology/policy/name-check.ts). A rule that checks the server name resets
 * the connections that were opened without it, so a container keeps the meaning with which it has started. The
 * endpoint records it, because the agent of any host compiles the list again when a stored list changes.
 */
import { outdatedHosts } from '../../../topology/host-format.ts'
import type { Endpoint } from '../../../topology/model.ts'
import { otherEndpointsOf } from '../../../topology/policy/in-force.ts'
import { type Meaning, spell } from '../../../topology/policy/name-check.ts'
import { withCurrentLists } from '../../../topology/policy/stored.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { isHeld } from './hold.ts'

/** Returns the meaning of an egress list that an endpoint gets now. `endpoint` has the sandbox that it joins. */
export function meaningFor(reader: Reader, endpoint: Endpoint): Meaning {
  const stored = reader.get('endpoint', endpoint.id)
  const isChecked = stored?.checksNames === true
  if (isChecked && stored.sandbox !== undefined) return { checksNames: true }
  const hasEarlierList = (one: Endpoint | undefined) =>
    one?.policy?.egress !== undefined && !one.checksNames && !isHeld(reader, one.id)
  if ([stored, ...otherEndpointsOf(reader, endpoint)].some(hasEarlierList)) return {}
  return { checksNames: isChecked || outdatedHosts(reader).every(({ id }) => id === endpoint.host) }
}

/** Returns an endpoint with the meaning of its egress list, and with the list as that meaning spells it. */
export function withMeaning(reader: Reader, endpoint: Endpoint): Endpoint {
  const { checksNames: _, ...rest } = endpoint
  const { policy, writtenPolicy } = rest
  if (policy?.egress === undefined) return rest
  if (meaningFor(reader, endpoint).checksNames) return { ...rest, checksNames: true }
  if (writtenPolicy === undefined) return { ...rest, policy: spelled(policy, {}) }
  return withCurrentLists(reader, { ...rest, writtenPolicy: spelled(writtenPolicy, {}) })
}

/** Returns lists as an endpoint with a meaning stores them. */
export function spelled<Lists extends { readonly egress?: readonly string[] | undefined }>(
  lists: Lists,
  meaning: Meaning,
): Lists {
  return lists.egress === undefined ? lists : { ...lists, egress: spell(lists.egress, meaning) }
}
