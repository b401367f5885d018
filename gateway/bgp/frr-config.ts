/**
 * The configuration of FRR's bgpd, as a startup file and as incremental commands that leave unchanged
 * sessions undisturbed.
 */
import type { PeerConfig, SpeakerConfig } from './daemon.ts'

/** The configuration section that contains a statement. */
type Section = 'top' | 'router' | 'family'

interface Statement {
  readonly section: Section
  /** Identifies the setting. A configuration has one statement per key. */
  readonly key: string
  readonly set: string
  readonly unset: string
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
  const at = (section: Section) => statements.filter((one) => one.section === section)
  return [
    ...at('top').map(({ set }) => set),
    `router bgp ${config.asn}`,
    ...at('router').map(({ set }) => ` ${set}`),
    ' address-family ipv4 unicast',
    ...at('family').map(({ set }) => `  ${set}`),
    ' exit-address-family',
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
  const [before, after] = [statementsOf(current), statementsOf(desired)]
  const known = new Map(before.map((one) => [one.key, one.set]))
  const desiredKeys = new Set(after.map(({ key }) => key))
  const removedPeers = new Set(current.peers.map(({ address }) => address))
  for (const { address } of desired.peers) removedPeers.delete(address)
  const commands: string[] = [...removedPeers].map((address) => ` no neighbor ${address}`)
  const unset = before.filter(
    ({ key, peer }) => !desiredKeys.has(key) && (peer === undefined || !removedPeers.has(peer)),
  )
  const set = after.filter(({ key, set: text }) => known.get(key) !== text)
  if (commands.length + unset.length + set.length === 0) return []
  const router = `router bgp ${desired.asn}`
  const family = 'address-family ipv4 unicast'
  const at = (list: readonly Statement[], section: Section) =>
    list.filter((one) => one.section === section)
  const inner = [
    ...commands.map((text) => text.trim()),
    ...at(unset, 'router').map((one) => one.unset),
    ...at(set, 'router').map((one) => one.set),
  ]
  const inFamily = [
    ...at(unset, 'family').map((one) => one.unset),
    ...at(set, 'family').map((one) => one.set),
  ]
  return [
    'configure terminal',
    ...at(unset, 'top').map((one) => one.unset),
    ...at(set, 'top').map((one) => one.set),
    ...(inner.length + inFamily.length === 0 ? [] : [router, ...inner]),
    ...(inFamily.length === 0 ? [] : [family, ...inFamily, 'exit-address-family']),
    'end',
  ]
}

function statementsOf(config: SpeakerConfig): readonly Statement[] {
  return [
    // Only locally originated paths are advertised, so the router provides no transit between peers.
    always('top', `bgp as-path access-list ${name} seq 5 permit ^$`),
    plain('router', 'router-id', `bgp router-id ${config.routerId}`, 'no bgp router-id'),
    always('router', 'no bgp ebgp-requires-policy'),
    always('router', 'no bgp default ipv4-unicast'),
    // Networks are advertised even if the daemon's namespace has no route to them.
    always('router', 'no bgp network import-check'),
    always('router', 'bgp bestpath as-path multipath-relax'),
    always('family', 'maximum-paths 16'),
    always('family', 'maximum-paths ibgp 16'),
    ...config.networks.map((prefix) =>
      plain('family', `network ${prefix}`, `network ${prefix}`, `no network ${prefix}`),
    ),
    ...config.peers.flatMap((peer) => peerStatements(peer, config)),
  ]
}

function peerStatements(peer: PeerConfig, { prefixesMax }: SpeakerConfig): readonly Statement[] {
  const { address, asn, holdTime, keepAlive, connectRetry, password, bfd } = peer
  const statement = (section: Section, key: string, value: string): Statement => {
    const text = `neighbor ${address} ${key}`
    const command = value === '' ? text : `${text} ${value}`
    return { section, key: text, set: command, unset: `no ${text}`, peer: address }
  }
  return [
    statement('router', 'remote-as', `${asn}`),
    statement('router', 'advertisement-interval', '0'),
    statement('router', 'timers', `${keepAlive} ${holdTime}`),
    statement('router', 'timers connect', `${connectRetry}`),
    ...(password === undefined ? [] : [statement('router', 'password', password)]),
    ...(bfd ? [statement('router', 'bfd', ''), statement('router', 'bfd profile', name)] : []),
    statement('family', 'activate', ''),
    statement('family', `filter-list ${name} out`, ''),
    // A session that exceeds the limit is restarted after one minute.
    statement('family', 'maximum-prefix', `${prefixesMax} restart 1`),
  ]
}

function always(section: Section, text: string): Statement {
  return plain(section, text, text, text.startsWith('no ') ? text.slice(3) : `no ${text}`)
}

function plain(section: Section, key: string, set: string, unset: string): Statement {
  return { section, key, set, unset }
}
