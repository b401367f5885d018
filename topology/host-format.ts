/**
 * Feature gating for rolling upgrades. Each agent announces the format that it can read, and data of a later
 * format is written only while all running agents can read it.
 */
import type { Draft, Reader } from './store/store.ts'

/** The format of this version. The constants below name the fields that it adds. */
export const formatRead = 9

/**
 * The first released format. It covers `groupedAddress`, observing chains, path probes, VTEP and OpenStack
 * ports, and `natShare`. The release before it announces no format.
 */
export const baseFormat = 6

/** The format whose agents reply to path probes. */
export const probedFormat = baseFormat
/** The format whose agents allocate source ports with `natShare`. */
export const natShareFormat = baseFormat
/** The format that can read `endpoint.allowedAddresses`. */
export const allowedAddressesFormat = 7
/** The format that can read `uplink.egress`. */
export const egressFormat = 7
/** The format whose agents expect an uplink's link addresses on other hosts' uplinks too. */
export const sharedLinkAddressFormat = 7
/** The format that can read `hostReport.traffic`. */
export const reportedTrafficFormat = 7
/** The format that can read a condition with a list of ports. */
export const portListFormat = 7
/** The format that can read `loadBalancer.awaitedNetwork`. */
export const awaitedNetworkFormat = 7
/** The format that can read `qosPolicy.outboundBandwidth`. */
export const outboundBandwidthFormat = 7
/** The format that can read the policy fields of `endpoint`, `dockerName.withoutDns` and `balancerPool.peerNames`. */
export const policyFormat = 7
/** The format whose agents drain a BGP session on request. */
export const drainFormat = 7
/**
 * The format that can read IPv6 in VIPs, DHCP and tenant links, and the other fields that Neutron's objects need:
 * `port.onLink`, the lists of an advertisement and `healthMonitor.minSuccesses`.
 */
export const fullIpv6Format = 7
/** The format that can read entries with `/tls`, and the condition `serverName`. */
export const serverNameFormat = 8
/** The format that can read `policyList` and `endpoint.writtenPolicy`. */
export const storedListFormat = 8
/** The format whose agents keep the ledger of a cluster, and can read `zoneMember.local`. */
export const ledgerFormat = 8
/** The format that can read `dockerName.service`. */
export const serviceFormat = 9
/** The format that can read `causeCode`, `deniedBy` and `allowingEntries` in the flows of `hostReport`. */
export const flowDecisionFormat = 9
/** The format whose agents balance in the datapath across hosts, and can read `host.balances`. */
export const balancingFormat = 9
/** The format that can read a list of more than 256 entries, and the condition `dnsNames`. */
export const longListFormat = 9
/** The format whose agents answer a `hostQuery`. */
export const queryFormat = 9
/** The format that can read `dockerName.takeovers`. */
export const takeoverFormat = 9

/** Records that a host's agent is running, its start time, and the format that it can read. */
export function announceAgent(draft: Draft, id: string, since: string): void {
  draft.put('hostAlive', { id, since })
  draft.put('hostFormat', { id, since, format: formatRead })
}

/** Returns the ids of the hosts whose running agents can read a format. */
export function readersOf(reader: Reader, format: number): readonly string[] {
  return reader
    .list('hostAlive')
    .filter((alive) => {
      const announced = reader.get('hostFormat', alive.id)
      // After a downgrade, the announcement of the later version remains until its lease expires.
      return (
        announced !== undefined && announced.since === alive.since && announced.format >= format
      )
    })
    .map(({ id }) => id)
}

/** The results of `isReadByAll`. A reader returns the same lists until one of their objects changes. */
const results = new WeakMap<
  object,
  { readonly formats: object; readonly known: Map<number, boolean> }
>()

/** Returns whether all running agents can read a format. */
export function isReadByAll(reader: Reader, format: number): boolean {
  const alive = reader.list('hostAlive')
  const formats = reader.list('hostFormat')
  const cached = results.get(alive)
  const known = cached?.formats === formats ? cached.known : new Map<number, boolean>()
  const isRead = known.get(format) ?? readersOf(reader, format).length === alive.length
  results.set(alive, { formats, known: known.set(format, isRead) })
  return isRead
}

/** Returns why a list of more than 256 entries cannot be stored now, or undefined. */
export function findLongListObstacle(reader: Reader): string | undefined {
  const hosts = hostsBefore(reader, longListFormat).join(', ')
  if (hosts === '') return undefined
  return `a list of more than 256 entries requires this version of MidoNet on all hosts; upgrade ${hosts} first`
}

/** Returns the names of the hosts whose running agents cannot read a format. */
export function hostsBefore(reader: Reader, format: number): readonly string[] {
  const readers = new Set(readersOf(reader, format))
  const older = reader.list('hostAlive').filter(({ id }) => !readers.has(id))
  return older.map(({ id }) => reader.get('host', id)?.name ?? id)
}
