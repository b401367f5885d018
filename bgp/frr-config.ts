/**
 * The configuration of FRR's bgpd, as a startup file and as incremental commands that leave unchanged
 * sessions undisturbed.
 */
import { isIpv6 } from '../topology/cidr.ts'
import type { PeerConfig, SpeakerConfig } from './daemon.ts'

/** The configuration section that contains a statement. */
type Section = 'top' | 'router' | Family
const families = ['ipv4', 'ipv6'] as const
type Family = (typeof families)[number]

interface Statement {
  readonly section: Section
  /** Identifies the setting. A configuration has one statement per key. */
  readonly key: string
  /** One command, or the lines of a route map. */
  readonly set: string
  /** Undefined if removing another statement also removes this one. */
  readonly unset: string | undefined
  /** The peer that the statement applies to. */
  readonly peer?: string
}

/** The name of the AS path access list and of the BFD profile. */
const name = 'midonet'

/** The startup configuration of bfdd. A peer is declared down after 600 ms of silence. */
export const bfddFile = [
  'bfd',
  ` profile ${name}`,
  '  detect-multiplier 3',
  '  receive-interval 200',
  '  transmit-interval 200',
  ' exit',
  'exit',
  '',
].join('\n')

/** Returns the startup configuration of bgpd. It may contain passwords. */
export function renderFile(config: SpeakerConfig): string {
  const statements = statementsOf(config)
  const at = (section: Section) => statements.filter((statement) => statement.section === section)
  return [
    ...at('top').map(({ set }) => set),
    `router bgp ${config.asn}`,
    ...at('router').map(({ set }) => ` ${set}`),
    ...families.flatMap((family) =>
      inFamily(
        family,
        at(family).map(({ set }) => ` ${set}`),
      ).map((line) => ` ${line}`),
    ),
    'exit',
    '',
  ].join('\n')
}

/**
 * Returns the commands that change `current` into `desired`, from `configure terminal` to `end`. The list is empty
 * if nothing differs. Returns undefined if the change requires a restart.
 */
export function changesBetween(
  current: SpeakerConfig,
  desired: SpeakerConfig,
): readonly string[] | undefined {
  if (current.asn !== desired.asn) return undefined
  const before = statementsOf(current)
  const after = statementsOf(desired)
  const known = new Map(before.map((statement) => [statement.key, statement.set]))
  const desiredKeys = new Set(after.map(({ key }) => key))
  const removedPeers = new Set(current.peers.map(({ address }) => address))
  for (const { address } of desired.peers) removedPeers.delete(address)
  const commands: string[] = [...removedPeers].map((address) => `no neighbor ${address}`)
  const unset = before.filter(
    ({ key, peer }) => !desiredKeys.has(key) && (peer === undefined || !removedPeers.has(peer)),
  )
  const set = after.filter(({ key, set: text }) => known.get(key) !== text)
  if (commands.length + unset.length + set.length === 0) return []
  const unsetAt = (section: Section) =>
    unset.flatMap((statement) => (statement.section === section ? (statement.unset ?? []) : []))
  const setAt = (section: Section) =>
    set.flatMap((statement) => (statement.section === section ? statement.set.split('\n') : []))
  const inner = [
    ...commands,
    ...unsetAt('router'),
    ...setAt('router'),
    ...families.flatMap((family) => inFamily(family, [...unsetAt(family), ...setAt(family)])),
  ]
  // A peer whose route map does not exist gets no routes, so a map is created first and deleted last.
  return [
    'configure terminal',
    ...setAt('top'),
    ...(inner.length === 0 ? [] : [`router bgp ${desired.asn}`, ...inner, 'exit']),
    ...unsetAt('top'),
    'end',
  ]
}

function inFamily(family: Family, lines: readonly string[]): readonly string[] {
  return lines.length === 0
    ? []
    : [`address-family ${family} unicast`, ...lines, 'exit-address-family']
}

function familyOf(address: string): Family {
  return isIpv6(address) ? 'ipv6' : 'ipv4'
}

function statementsOf(config: SpeakerConfig): readonly Statement[] {
  const used: readonly Family[] = config.peers.some(({ address }) => isIpv6(address))
    ? families
    : ['ipv4']
  const maps = new Map(
    config.peers.flatMap((peer) => routeMapsOf(peer, config)).map((map) => [map.name, map]),
  )
  return [
    // Only locally originated paths are advertised, so the router provides no transit between peers.
    always('top', `bgp as-path access-list ${name} seq 5 permit ^$`),
    ...[...maps.values()].map(({ name: map, sets }) => {
      const lines = [
        `route-map ${map} permit 10`,
        ...sets.map((clause) => ` set ${clause}`),
        'exit',
      ]
      return plain('top', map, lines.join('\n'), `no route-map ${map}`)
    }),
    plain('router', 'router-id', `bgp router-id ${config.routerId}`, 'no bgp router-id'),
    always('router', 'no bgp ebgp-requires-policy'),
    always('router', 'no bgp default ipv4-unicast'),
    // Networks are advertised even if the daemon's namespace has no route to them.
    always('router', 'no bgp network import-check'),
    always('router', 'bgp bestpath as-path multipath-relax'),
    ...used.flatMap((family) => [
      always(family, 'maximum-paths 16'),
      always(family, 'maximum-paths ibgp 16'),
    ]),
    ...config.networks.map((prefix) => always(familyOf(prefix), `network ${prefix}`)),
    ...config.peers.flatMap((peer) => peerStatements(peer, config)),
  ]
}

interface RouteMap {
  readonly name: string
  readonly direction: 'in' | 'out'
  readonly sets: readonly string[]
}

function routeMapsOf(
  { address, asn, drain }: PeerConfig,
  { asn: own }: SpeakerConfig,
): readonly RouteMap[] {
  // The second setting moves the traffic of peers that ignore the community.
  const [kind, fallback] =
    asn === own
      ? ['internal', 'local-preference 0']
      : ['external', `as-path prepend ${own} ${own} ${own}`]
  const sets = ['community graceful-shutdown', fallback]
  const draining: RouteMap = { name: `${name}-drain-${kind}`, direction: 'out', sets }
  // The next hop identifies the peer of a learned route, which a link-local address would not.
  const global: RouteMap = {
    name: `${name}-global`,
    direction: 'in',
    sets: ['ipv6 next-hop prefer-global'],
  }
  return [...(isIpv6(address) ? [global] : []), ...(drain === undefined ? [] : [draining])]
}

function peerStatements(peer: PeerConfig, config: SpeakerConfig): readonly Statement[] {
  const { address, asn, holdTime, keepAlive, connectRetry, password, bfd, drain } = peer
  const family = familyOf(address)
  const statement = (section: Section, key: string, value: string): Statement => {
    const text = `neighbor ${address} ${key}`
    const command = value === '' ? text : `${text} ${value}`
    return { section, key: text, set: command, unset: `no ${text}`, peer: address }
  }
  // Before FRR 10.1, removing the profile turns BFD on again.
  const profile = { ...statement('router', 'bfd profile', name), unset: undefined }
  return [
    statement('router', 'remote-as', `${asn}`),
    statement('router', 'advertisement-interval', '0'),
    statement('router', 'timers', `${keepAlive} ${holdTime}`),
    statement('router', 'timers connect', `${connectRetry}`),
    ...(password === undefined ? [] : [statement('router', 'password', password)]),
    ...(bfd ? [statement('router', 'bfd', ''), profile] : []),
    ...(drain === 'closed' ? [statement('router', 'shutdown', '')] : []),
    statement(family, 'activate', ''),
    statement(family, `filter-list ${name} out`, ''),
    // A session that exceeds the limit is restarted after one minute.
    statement(family, 'maximum-prefix', `${config.prefixesMax} restart 1`),
    ...routeMapsOf(peer, config).map((map) =>
      statement(family, `route-map ${map.name} ${map.direction}`, ''),
    ),
  ]
}

function always(section: Section, text: string): Statement {
  return plain(section, text, text, text.startsWith('no ') ? text.slice(3) : `no ${text}`)
}

function plain(section: Section, key: string, set: string, unset: string): Statement {
  return { section, key: `${section} ${key}`, set, unset }
}
