/**
 * Redirect rules for service insertion. The packet leaves through the service's port, and resumes its
 * original path when the service returns it.
 *
 *   VM      ── port ▷ inbound chain: redirect out of s, pushing VLAN 10
 *   service ── s    ▷ inbound chain: VLAN 10: pop it, redirect in by port ▷ bridge …
 *
 * A redirected packet bypasses the chains of the target port. The service's chains can therefore drop
 * everything else, and the redirect rule does not see the packet again. While the target port is inactive, a
 * fail-open rule is skipped and any other rule drops the packet.
 */

import { vlanTci } from '../../packet/key-fields.ts'
import { isActive, type RedirectAction } from '../device/device.ts'
import type { DropReason } from '../explain/reason.ts'
import { portTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Applies a redirect rule. Returns undefined if the rule is skipped. */
export function redirect(sim: Simulation, action: RedirectAction): 'redirect' | 'drop' | undefined {
  const port = action.find(action.id)
  sim.tag(port?.tag ?? portTag(action.id))
  if (port === undefined || !(action.isInward ? port.adminUp : isActive(port))) {
    if (!action.failsOpen) return dropped(sim, 'redirect-port-inactive')
    sim.steps?.push({ code: 'redirect-skipped', port: action.id })
    return undefined
  }
  if (action.pops || action.pushed !== 0) {
    sim.seeVlan()
    if (action.pops && vlanTci(sim.work) !== 0) sim.setVlan(0)
    if (action.pushed !== 0 && vlanTci(sim.work) !== 0) return dropped(sim, 'redirect-double-tag')
    if (action.pushed !== 0) sim.setVlan(action.pushed)
  }
  sim.redirection.port = port
  sim.redirection.isInward = action.isInward
  return 'redirect'
}

function dropped(sim: Simulation, reason: DropReason): 'drop' {
  sim.drop(reason)
  return 'drop'
}
