/**
 * What `midonet status` prints: on a terminal of 80 columns and 24 lines what is wrong, with what to do,
 * else that all is well; then what runs here. `--all` tells of all hosts and cuts nothing off,
 * `--verbose` prints all that the agent knows (status.ts).
 */
import {
  duration,
  type EndpointStatus,
  formatFastPath,
  formatSessions,
  formatVteps,
  type NetworkStatus,
  networkRows,
  type Status,
  table,
} from '../../agent/status/status.ts'

const limits = { lines: 22, networks: 5, switches: 3, cell: 24, line: 80 } as const

/** For people; `isAll` for all hosts, and however long it gets. */
export function formatBrief(status: Status, isAll = false): string {
  const { host, datapath, store, repairs } = status
  const problems = [...status.problems, ...deadTunnels(status)]
  const endpoints = status.endpoints.filter((one) => isAll || one.host === host.name)
  const networks = isAll ? status.networks : networksHere(status, endpoints)
  const [kept] = store.url.split(':')
  const head = [
    `${host.name}: ${wellOf(status.ready, problems.length)}`,
    ...problems.map((problem) => `PROBLEM ${problem}`),
    `midonet ${status.version}, up ${duration(status.upS)}, datapath ${datapath.kind}, store ${kept}`,
    ...formatFastPath(status),
  ]
  const networkTable = table(
    ['NETWORK', 'SUBNET', 'WAY OUT', 'CONTAINERS'],
    networkRows(networks).map(([name = '', subnets = '', , , wayOut = '', count = '']) => [
      cut(name),
      subnets,
      wayOut,
      count,
    ]),
  )
  const last = repairs.at(-1)
  const foot =
    last === undefined
      ? []
      : [
          '',
          `${repairs.length} repaired; the last, at ${last.time.slice(11, 19)} UTC:`,
          `  ${isAll ? last.what : cut(last.what, limits.line - 2)}`,
        ]
  const shown = isAll ? networkTable : shorten(networkTable, limits.networks + 1, 'networks')
  const switches = formatVteps(status.vteps)
  const gateways = [
    ...formatSessions(status.sessions),
    ...(isAll ? switches : shorten(switches, limits.switches + 2, 'switches')),
  ]
  const others = shown.length + foot.length + gateways.length
  const left = limits.lines - head.length - others - 2
  const endpointTable = tableOf(endpoints, isAll)
  return [
    ...head,
    ...(networks.length === 0 ? [] : ['', ...shown]),
    ...(endpoints.length === 0
      ? []
      : ['', ...(isAll ? endpointTable : shorten(endpointTable, Math.max(left, 4), 'containers'))]),
    ...gateways,
    ...foot,
  ].join('\n')
}

/** Those of this host's Docker and of all hosts, with the containers that are here. */
function networksHere(
  { networks, host }: Status,
  endpoints: readonly EndpointStatus[],
): readonly NetworkStatus[] {
  return networks
    .filter((network) => network.host === undefined || network.host === host.id)
    .map((network) => {
      const name = network.name ?? network.id.slice(0, 12)
      return { ...network, endpoints: endpoints.filter((one) => one.network === name).length }
    })
}

function wellOf(isReady: boolean, problems: number): string {
  if (problems > 0) return problems === 1 ? '1 problem' : `${problems} problems`
  return isReady ? 'all well' : 'the agent is not ready yet'
}

function deadTunnels({ forwarding }: Status): readonly string[] {
  return (forwarding?.forwarder?.tunnels ?? []).flatMap(({ interface: name, problem }) =>
    problem === undefined ? [] : [`tunnel ${name}: ${problem}`],
  )
}

/** Columns that nobody has anything in are left out. */
function tableOf(endpoints: readonly EndpointStatus[], isAll: boolean): readonly string[] {
  const columns: readonly (readonly [string, (endpoint: EndpointStatus) => string])[] = [
    ['CONTAINER', ({ container, id }) => cut(container ?? id.slice(0, 12))],
    ['HOST', ({ host }) => (isAll ? cut(host) : '')],
    ['NETWORK', ({ network }) => cut(network)],
    ['ADDRESS', ({ address, mac }) => address?.split('/')[0] ?? mac],
    ['PUBLISHED', ({ published }) => published.map(shortPort).join(' ')],
    ['GROUPS', ({ groups }) => groups.join(',')],
  ]
  const filled = columns.filter(([, cell]) => endpoints.some((one) => cell(one) !== ''))
  return table(
    filled.map(([name]) => name),
    endpoints.map((endpoint) => filled.map(([, cell]) => cell(endpoint) || '-')),
  )
}

/** `8080->80/tcp` of `0.0.0.0:8080->80/tcp`. */
function shortPort(published: string): string {
  return published.replace(/^(0\.0\.0\.0|\[?::\]?):/, '')
}

function cut(text: string, most: number = limits.cell): string {
  return text.length > most ? `${text.slice(0, most - 1)}…` : text
}

function shorten(lines: readonly string[], most: number, what: string): readonly string[] {
  if (lines.length <= most) return lines
  const kept = lines.slice(0, most - 1)
  return [...kept, `… and ${lines.length - kept.length} more ${what}: midonet status --all`]
}
