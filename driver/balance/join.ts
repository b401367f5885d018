/** The membership that the VIP label gives an endpoint. Join and the loop in membership.ts share it. */
import { vipLabels } from '../../names/option-names.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Draft, Reader } from '../../topology/store/store.ts'
import type { Owner, Unknown } from '../container/identify.ts'
import type { Container } from '../container/record.ts'
import { type LabelOrigins, readVipLabel } from '../container/vip-label.ts'
import type { DriverState } from '../context.ts'
import { DriverError } from '../error.ts'
import { putLabelMember, type VipLabel } from '../model/balance/label-pool.ts'
import { canPublish } from '../model/balance/service-pool.ts'
import { requireNetwork } from '../model/endpoint/endpoint.ts'
import { withRouter } from '../model/network/network.ts'

/** A label on one of its container's networks. Only the one through which the container replies publishes. */
export type Membership = VipLabel & { readonly isPublishing: boolean }

/** Returns the membership of a joining endpoint, as far as it is known. @throws DriverError if it must not start */
export async function admitMember(
  { store, records, vipPorts }: DriverState & { readonly records: LabelOrigins },
  endpoint: Endpoint,
  owner: Owner | Unknown,
): Promise<Membership | undefined> {
  if (owner.container === undefined) return undefined
  const label = readVipLabel(owner.container, records)
  if (label === undefined || label === 'unknown') return undefined
  const networks = owner.exposure.interfaces.map(({ id }) => store.get('network', id))
  if (label.ports.length > 0 && networks.every((network) => network && !canPublish(network)))
    throw unpublished()
  for (const { protocol, hostPort } of label.ports) {
    const holder = await vipPorts.ownerOf(protocol, hostPort)
    if (holder !== undefined)
      throw new DriverError(
        'PORT_IN_USE',
        `midonet: label ${vipLabels.publish}: host port ${hostPort}/${protocol} belongs to ${holder}; ` +
          'choose another host port, or free this one',
      )
  }
  return { ...label, isPublishing: soleGatewayOf(store, owner.container) === endpoint.id }
}

/** Returns the endpoint of a container's default route, unless it has several networks that could have that. */
export function soleGatewayOf(reader: Reader, { networks }: Container): string | undefined {
  const [only, other] = networks.filter(({ id }) => reader.get('network', id)?.internal !== true)
  const isSole = other === undefined && canPublish(reader.get('network', only?.id))
  return isSole ? only?.endpoint : undefined
}

/** Returns the refusal of published ports whose replies would not pass the VIP's router. */
export function unpublished(): DriverError {
  return new DriverError(
    'INVALID_OPTION',
    `midonet: label ${vipLabels.publish} needs the container's default route on a MidoNet network that is not ` +
      'internal, has no provider, and has the virtual router as its gateway; change the networks, or remove the label',
  )
}

/** Stores the membership of an endpoint. @throws DriverError, TopologyError */
export function joinPool(draft: Draft, id: string, membership: Membership): void {
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined) return
  const network = withRouter(draft, requireNetwork(draft, endpoint.network))
  if (network === undefined)
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: label ${vipLabels.name} needs a network that has a gateway and is not Neutron's; ` +
        'change the network, or remove the label',
    )
  putLabelMember(draft, endpoint, network, membership)
}
