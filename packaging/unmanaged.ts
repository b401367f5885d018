/**
 * The configuration that keeps network managers off the agent's interfaces. Their defaults skip Docker's
 * interfaces by the name `veth*`, and would run DHCP on the agent's or remove their addresses.
 */
import { tunnelPrefix, vethPrefixes } from '../names/interface-name.ts'

/** NetworkManager has no character classes, so only the length distinguishes these names from others. */
const id = '?'.repeat(11)

/** Shell patterns for the names of all interfaces that the agent creates on the host. */
export const linkPatterns: readonly string[] = [
  ...Object.values(vethPrefixes).map((prefix) => prefix + id),
  ...[`${tunnelPrefix}*`, 'midonet', 'midonet-*'],
]

const comment = '# The MidoNet agent configures these interfaces.'

/** The drop-in files by their path in the Debian package. */
export const unmanagedFiles: Readonly<Record<string, string>> = {
  // A separate section still applies if the administrator sets `unmanaged-devices`.
  'usr/lib/NetworkManager/conf.d/midonet.conf': `${comment}
[device-midonet]
match-device=${linkPatterns.map((pattern) => `interface-name:${pattern}`).join(',')}
managed=0
`,
  // The first matching file applies, so this one must sort before those that match every interface.
  'usr/lib/systemd/network/00-midonet.network': `${comment}
[Match]
Name=${linkPatterns.join(' ')}

[Link]
Unmanaged=yes
`,
}
