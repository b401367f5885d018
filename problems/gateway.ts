/** Problems of the gateway, which provides egress and published ports. */
import type { Catalog, Failure } from './catalog.ts'

/** The catalog of gateway problems. */
export const gatewayProblems = {
  'gateway-failed': ({ reason }: Failure) => reason,
  'firewalld-blocks-egress': ({ interfaces }: { interfaces: string }) =>
    'firewalld blocks outbound traffic from containers; run: firewall-cmd --permanent --zone=trusted ' +
    `--add-interface=${interfaces} && firewall-cmd --reload`,
  'firewall-drops-traffic': (p: { chain: string; traffic: string; commands: string }) =>
    `${p.chain} drops ${p.traffic}; to allow it, add these rules to your firewall: ${p.commands}`,
  'forwarding-disabled': ({ name }: { name: string }) =>
    `interface ${name} does not forward IPv4, so containers have no external connectivity; run: ` +
    `sysctl -w net/ipv4/conf/${name}/forwarding=1`,
  'host-route-conflict': (p: { subnet: string; interface: string }) =>
    `subnet ${p.subnet} is also on interface ${p.interface} of this host, so the host cannot reach ` +
    'containers at these addresses; change one of the two subnets',
  'uplink-hides-service': (p: { router: string; subnet: string }) =>
    `the uplink of router ${p.router} has the address ${p.subnet}, which hides a link-local service from this ` +
    'host; it moves once none of your routes and rules refers to its port, and the routes of the host leave room ' +
    'in 169.254.0.0/16',
  'source-address-missing': ({ address }: { address: string }) =>
    `a network uses ${address} as the source of its egress traffic, but this host no longer has that ` +
    'address, so replies may be lost; assign it to an interface again',
  'source-address-unused': (p: { subnet: string; address: string }) =>
    `egress traffic from ${p.subnet} does not come from ${p.address}, because the subnet shares its ` +
    "router's NAT with another one; use unique subnets, or give the network its own router",
} satisfies Catalog
