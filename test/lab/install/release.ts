/**
 * Programs of other Debian releases on a test host. `MIDONET_FRR_ROOT` names a root folder with the agent's
 * routing daemons; its peers use the installed FRR. `MIDONET_FIREWALL_ROOT` names a root folder with nft and
 * iptables.
 */

import { readdirSync } from 'node:fs'
import { nativeTarget } from '../../../packaging/target.ts'
import { cachePathOf } from '../../downloads/catalog.ts'

const frr = process.env.MIDONET_FRR_ROOT ?? ''
const firewall = process.env.MIDONET_FIREWALL_ROOT ?? ''

/** Where the agent finds FRR's daemons in the machine. */
export const frrDir = frr === '' ? '/usr/lib/frr' : '/run/frr-daemons'

/** Scripts that the host must run first. They print nothing on success. */
export const prepareFrr =
  frr === '' ? 'true' : borrow(frr, frrDir, '/usr/lib/frr', [...['zebra', 'bgpd', 'bfdd']])
export const prepareFirewall =
  firewall === ''
    ? 'true'
    : // This folder precedes the installed programs in the PATH.
      borrow(firewall, '/usr/local/sbin', '/usr/sbin', [
        'nft',
        'iptables',
        'ip6tables',
        'iptables-legacy',
        'ip6tables-legacy',
      ])

/** Returns the command that runs Debian 13's nft beside the installed one. The job needs `firewall-trixie`. */
export function newerNft(): readonly [string, ...string[]] {
  const root = cachePathOf('firewall-trixie')
  const libraries = `${root}/usr/lib/${nativeTarget().triplet}`
  const loader = readdirSync(libraries).find((name) => name.startsWith('ld-linux'))
  return [`${libraries}/${loader}`, '--library-path', libraries, `${root}/usr/sbin/nft`]
}

/** Returns a script that wraps programs of `root`, so that they run there with the host's processes and files. */
function borrow(root: string, to: string, from: string, names: readonly string[]): string {
  return String.raw`set -e
mount --bind ${root} ${root}
for folder in /proc /sys /dev /run /tmp /etc; do mount --rbind $folder ${root}$folder; done
mkdir -p ${to}
mount -t tmpfs none ${to}
for name in ${names.join(' ')}; do
  printf '#!/bin/sh\nexec chroot %s %s/%s "$@"\n' ${root} ${from} $name >${to}/$name
  chmod 755 ${to}/$name
done`
}
