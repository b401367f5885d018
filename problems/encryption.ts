/** Problems of the encryption between hosts. */
import { andMore, type Catalog, type Failure } from './catalog.ts'

interface Peer {
  readonly host: string
}

/** A setting on a member of a managed cluster would override the command. */
const encryptAll = 'run midonet cluster encrypt on, or with your own etcd'

/** The catalog of encryption problems. */
export const encryptionProblems = {
  'encryption-unsupported': ({ mode }: { mode: 'migrate' | 'on' }) =>
    `the kernel has no WireGuard, so this host ${mode === 'on' ? 'reaches no other host' : 'does not encrypt'}; ` +
    'install the wireguard module, or set MIDONET_ENCRYPT=off on all hosts',
  'encryption-not-chosen': ({ keepsTunnels }: { keepsTunnels: boolean }) =>
    (keepsTunnels
      ? 'the tunnels of this host are neither encrypted nor authenticated'
      : 'other hosts do not encrypt their tunnels, so this host does not reach them') +
    ', and MIDONET_ENCRYPT is not set; set MIDONET_ENCRYPT=migrate on all hosts and then MIDONET_ENCRYPT=on, or ' +
    'on a trusted network MIDONET_ENCRYPT=off, and restart the agents',
  'encryption-failed': ({ reason }: Failure) => `encryption cannot be set up: ${reason}`,
  'encryption-no-handshake': (p: Peer & { endpoint: string }) =>
    `host ${p.host}: no WireGuard handshake with ${p.endpoint}; allow that UDP port between the hosts. If both ` +
    'are behind NAT, forward the port to one and set MIDONET_ENDPOINT there, or use a mesh VPN as the underlay. ' +
    'On a host whose clock has been set back, run: midonet host rotate-key',
  'encryption-peer-without-key': (p: Peer) =>
    `host ${p.host}: it has no WireGuard key, so no packets are exchanged with it; ${encryptAll} ` +
    'set MIDONET_ENCRYPT=on there, and check its status',
  'encryption-peer-clear': (p: Peer) =>
    `host ${p.host}: traffic with it is not encrypted yet; ${encryptAll} set MIDONET_ENCRYPT=migrate ` +
    'there, and check its status',
  'encryption-required': ({ hosts }: { hosts: readonly string[] }) =>
    `host ${hosts[0]}${andMore(hosts.length - 1)} accepts only encrypted traffic, so this host cannot reach ` +
    `it; ${encryptAll} set MIDONET_ENCRYPT=on here`,
  'encryption-zone-unused': ({ zone }: { zone: string }) =>
    `tunnel zone ${zone}: it is not encrypted, so this host does not use it; remove the host from the zone, or ` +
    'set MIDONET_ENCRYPT=migrate or MIDONET_ENCRYPT=off',
} satisfies Catalog
