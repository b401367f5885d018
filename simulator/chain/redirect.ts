/**
 * Rules that send a packet by way of a service: it leaves by the service's port, and what comes
 * back from there goes on where the packet was.
 *
 *   machine ── port ▷ inbound chain: redirect out of s, pushing VLAN 10
 *   service ── s    ▷ inbound chain: VLAN 10: pop it, redirect in by port ▷ bridge …
 *
 * The chains of the port it is sent to are passed over: the service's may drop all else, and the
 * rule that sent a packet to the service does not see it again. While the service's port leads
 * nowhere, a rule that fails open is passed over, and others drop.
 */

import { vlanTci } from '../../packet/key-fields.ts'
import { isActive, type RedirectAction } from '../device/device.ts'
import type { DropReason } from '../explain/reason.ts'
import { portTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** What a rule's redirection comes to; undefined passes the rule over. */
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
