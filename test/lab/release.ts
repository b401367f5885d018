/**
 * Programs of other Debian releases in a test's machine. `MIDONET_FRR_ROOT` names a root with the agent's
 * routing daemons; the routers around it keep this release's. `MIDONET_FIREWALL_ROOT` names one with nft
 * and iptables.
 */

const frr = process.env.MIDONET_FRR_ROOT ?? ''
const firewall = process.env.MIDONET_FIREWALL_ROOT ?? ''

/** Where the agent finds FRR's daemons in the machine. */
export const frrDir = frr === '' ? '/usr/lib/frr' : '/run/frr-daemons'

/** Scripts that the machine must run first; they print nothing when all is well. */
export const prepareFrr =
  frr === '' ? 'true' : borrow(frr, frrDir, '/usr/lib/frr', [...['zebra', 'bgpd', 'bfdd']])
export const prepareFirewall =
  firewall === ''
    ? 'true'
    : // Before the installed ones in everybody's PATH.
      borrow(firewall, '/usr/local/sbin', '/usr/sbin', [
        'nft',
        'iptables',
        'ip6tables',
        'iptables-legacy',
        'ip6tables-legacy',
      ])

/** Has programs of `root` run from there, with this machine's processes and files. */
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
