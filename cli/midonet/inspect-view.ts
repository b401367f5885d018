/** The output of `midonet ps` and `midonet inspect`. */

import {
  bandwidthText,
  decisionText,
  destinationText,
  listsText,
  serviceText,
  unfilteredText,
} from '../../api/inspect-text.ts'
import type {
  BalancerSummary,
  ChainSummary,
  ContainerDetails,
  ContainerRef,
  ContainerSummary,
  GroupSummary,
  Inspected,
  NetworkDetails,
  Peer,
  PolicyRule,
  RecentConnections,
} from '../../api/inspect-view.ts'
import { duration } from '../../text/duration.ts'
import { joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'
import { isOfService } from '../../topology/generated.ts'
import { memberConditionTexts } from '../../topology/member-text.ts'

type Lines = readonly string[]

/** Formats containers as a table with one row for each of their networks. `isBrief` omits empty columns. */
export function formatContainers(
  containers: readonly ContainerSummary[],
  hasHost: boolean,
  isBrief = false,
): Lines {
  const hasPolicy = containers.some(({ endpoints }) => endpoints.some(({ lists }) => lists))
  const rows = containers.flatMap(({ name, host, endpoints }) =>
    endpoints.map(({ network, addresses, published, groups, lists }) => [
      name,
      ...(hasHost ? [host] : []),
      network,
      ...[addresses, published, groups].map((all) => all.join(', ') || '-'),
      ...(hasPolicy ? [listsText(lists) || '-'] : []),
    ]),
  )
  const head = ['NETWORK', 'ADDRESSES', 'PORTS', 'GROUPS', ...(hasPolicy ? ['POLICY'] : [])]
  const titles = ['CONTAINER', ...(hasHost ? ['HOST'] : []), ...head]
  const isShown = (_: string, at: number) =>
    !isBrief || rows.length === 0 || rows.some((row) => row[at] !== '-')
  return table(
    titles.filter(isShown),
    rows.map((row) => row.filter(isShown)),
  )
}

/** Formats a description as sections that are separated by empty lines. */
export function formatInspected(inspected: Inspected, nowMs = Date.now(), isBrief = false): string {
  const sections = [
    ...sectionsOf(inspected),
    connectionSection(inspected, nowMs, isBrief),
    inspected.notes.length === 0 ? [] : section('Other objects with this name', inspected.notes),
  ]
  return sections
    .filter(({ length }) => length > 0)
    .map(joinLines)
    .join('\n\n')
}

function sectionsOf(inspected: Inspected): readonly Lines[] {
  switch (inspected.type) {
    case 'container':
      return containerSections(inspected)
    case 'network':
      return networkSections(inspected)
    case 'group':
      return groupSections(inspected)
    case 'balancer':
      return balancerSections(inspected)
  }
}

function section(title: string, lines: Lines): Lines {
  return [title, ...lines.map((line) => `  ${line}`)]
}

/** Aligns rows that have no heading. */
function columns([first = [], ...rest]: readonly Lines[]): Lines {
  return table(first, rest)
}

/** Aligns labels with their values, one value per line. A label without values is left out. */
function fields(all: Readonly<Record<string, Lines | string | undefined>>): Lines {
  const rows = Object.entries(all).flatMap(([label, values = []]) =>
    [values].flat().map((value, at) => [at === 0 ? label : '', value]),
  )
  return columns(rows)
}

function listed(all: Lines): string {
  return all.join(', ') || 'none'
}

function policyLines(rules: readonly PolicyRule[]): Lines {
  if (rules.length === 0) return []
  return columns(
    rules.map(({ text, source, depth, isEnforced }) => [
      `${'  '.repeat(depth)}${text}`,
      `(${source}${isEnforced ? '' : '; observe mode, not enforced'})`,
    ]),
  )
}

function containerSections(container: ContainerDetails): readonly Lines[] {
  const { name, host, isInterface, endpoints, pools, unfiltered } = container
  const rules = (all: readonly PolicyRule[]) =>
    all.length === 0 ? 'not filtered' : policyLines(all)
  return [
    [
      `${isInterface ? 'Interface' : 'Container'} ${name} on host ${host}`,
      ...(unfiltered ? [unfilteredText(unfiltered)] : []),
    ],
    ...endpoints.map((endpoint) =>
      section(
        `Network ${endpoint.network}`,
        fields({
          State: endpoint.isUp ? undefined : 'down; the port forwards nothing',
          Addresses: listed(endpoint.addresses),
          'Allowed sources': endpoint.allowedAddresses,
          'MAC address': endpoint.mac,
          'Host interface': endpoint.interface,
          'Published ports': endpoint.published.length === 0 ? 'none' : endpoint.published,
          'Bandwidth limit': bandwidthText(endpoint.bandwidth),
          'Security groups': listed(endpoint.groups),
          'Network policy': listsText(endpoint.lists) || undefined,
          Inbound: rules(endpoint.policy.inbound),
          Outbound: rules(endpoint.policy.outbound),
          'Network rules': policyLines(endpoint.policy.network),
          'Needs the agent':
            endpoint.needsAgent?.length === 0
              ? 'for no ordinary traffic'
              : endpoint.needsAgent?.map(({ traffic }) => `for ${traffic}`),
        }),
      ),
    ),
    pools.length === 0
      ? []
      : section(
          'Load balancers',
          table(
            ['BALANCER', 'POOL', 'VIP', 'STATE'],
            pools.map((pool) => [pool.balancer ?? '-', pool.name, listed(pool.vips), pool.state]),
          ),
        ),
  ]
}

function networkSections(network: NetworkDetails): readonly Lines[] {
  const { containers, policy } = network
  return [
    section(
      `Network ${network.name}`,
      fields({
        Subnets: listed(network.subnets),
        Gateways: listed(network.gateways),
        // An agent of 0.3.0 does not count them.
        'Free addresses': network.freeAddresses?.map(({ count }) => count).join(', '),
        Router: listed(network.routers.map(({ name }) => name)),
        Egress: listed(network.egress),
        MTU: network.mtu?.toString(),
        'Hardware switches': network.switches,
        'Bandwidth limit': bandwidthText(network.bandwidth),
        Rules: policy.length === 0 ? 'none' : policyLines(policy),
      }),
    ),
    section('Containers', containers.length === 0 ? ['none'] : formatContainers(containers, true)),
  ]
}

function containerText({ name, host }: ContainerRef): string {
  return `${name} on ${host}`
}

function groupSections({ name, members, inbound, outbound }: GroupSummary): readonly Lines[] {
  const rules = ({ rules, observes }: ChainSummary) => {
    const last = rules.findIndex(({ isCatchAll }) => isCatchAll)
    return [
      ...(observes ? ['(observe mode: denials are reported but not enforced)'] : []),
      ...rules.map(({ text }, at) =>
        last !== -1 && at > last ? `${text}  (never reached)` : text,
      ),
      ...(last === -1 ? ['drop everything else, except replies'] : []),
    ]
  }
  return [
    section(
      `Security group ${name}`,
      fields({
        Members: members.length === 0 ? 'none' : members.map(containerText),
        Inbound: rules(inbound),
        Outbound: outbound === undefined ? 'accept everything' : rules(outbound),
      }),
    ),
  ]
}

function balancerSections({ id, name, router, isUp, pools }: BalancerSummary): readonly Lines[] {
  const down = (isUp: boolean) => (isUp ? '' : ' (down)')
  const where = router === undefined ? 'without a router' : `on router ${router.name}`
  const isService = router === undefined && pools.some(({ isGenerated }) => isGenerated)
  const title = isService
    ? `Service ${name} on ${pools.length} networks`
    : ['Load balancer', name ?? (isOfService(id) ? [] : id), where].flat().join(' ')
  return [
    [`${title}${down(isUp)}`],
    ...pools.map(({ name, isUp, isOfSwarm, isGenerated, monitor, vips, members }) =>
      section(
        `Pool ${name}${isOfSwarm ? ' (Swarm service)' : isGenerated ? ' (VIP label)' : ''}${down(isUp)}`,
        fields({
          VIPs: listed(vips.map((vip) => `${vip.text}${down(vip.isUp)}`)),
          'Published ports': listed(
            vips.flatMap(({ published, protocol }) =>
              published.map(({ hostPort, port }) => `0.0.0.0:${hostPort}->${port}/${protocol}`),
            ),
          ),
          'Health monitor': monitor ?? 'none',
          Members:
            members.length === 0
              ? 'none'
              : columns(
                  members.map(({ text, container, weight, state, condition, follows = '-' }) => [
                    text,
                    container === undefined ? follows : containerText(container),
                    `weight ${weight}`,
                    ['active', 'drained', 'failing'].includes(condition)
                      ? state
                      : memberConditionTexts[condition],
                  ]),
                ),
        }),
      ),
    ),
  ]
}

function connectionSection(recent: RecentConnections, nowMs: number, isBrief: boolean): Lines {
  const { connections, moreConnections, incompleteHosts } = recent
  const nameOf = ({ type, name }: Peer, address: string) =>
    type === 'balancer' ? `${name} (${address})` : type === 'host' ? `host ${name}` : name
  const rows = connections.map((connection) => [
    `${duration(Math.max(0, nowMs - Date.parse(connection.last)) / 1000)} ago`,
    nameOf(connection.client, connection.src),
    destinationText({ ...connection, to: nameOf(connection.server, connection.dst) }),
    `${serviceText(connection)}${connection.port > 0 && connection.dst.includes(':') ? ' (IPv6)' : ''}`,
    String(connection.packets),
    decisionText(isBrief ? { verdict: connection.verdict, cause: connection.cause } : connection),
  ])
  const head = ['LAST', 'FROM', 'TO', 'PORT', 'PACKETS', 'VERDICT']
  return section('Recent connections', [
    ...(rows.length === 0 ? ['none'] : table(head, rows)),
    ...(moreConnections > 0 ? [`${moreConnections} older ones are listed by midonet flows`] : []),
    ...(incompleteHosts.length > 0
      ? [`The traffic of ${incompleteHosts.join(', ')} may be incomplete; run midonet flows there`]
      : []),
  ])
}
