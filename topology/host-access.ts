/**
 * Access from the host to a network that has no egress through it: an internal network, or one that uses Docker's
 * gateway bridge. A network has it if it is stored with the gateway mode `nat` of Docker's bridge driver. Networks
 * of earlier versions lack that option, so an upgrade does not open them.
 */
import type { Network } from './model.ts'

/** The gateway mode option of each IP version. */
export const gatewayModeKeys = {
  4: 'com.docker.network.bridge.gateway_mode_ipv4',
  6: 'com.docker.network.bridge.gateway_mode_ipv6',
} as const

/** Returns the subnets of such a network that its host reaches from their gateway address. */
export function hostOnlySubnets(
  network: Pick<Network, 'options' | 'subnets' | 'subnets6'>,
): Network['subnets'] {
  const { options, subnets, subnets6 } = network
  return [
    ...(options[gatewayModeKeys[4]] === 'nat' ? subnets : []),
    ...(options[gatewayModeKeys[6]] === 'nat' ? subnets6 : []),
  ].filter(({ gateway }) => gateway !== undefined)
}
