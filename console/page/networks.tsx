/** The page that lists the networks and containers of all hosts. */
import { useMemo } from 'preact/hooks'
import type { TopologyView } from '../../api/console-view.ts'
import { listsText } from '../../api/inspect-text.ts'
import { linkTo } from '../address.ts'
import type { PageProps } from '../agent.ts'
import { ContainerLink, GroupLinks } from '../links.tsx'
import { counted, Filter, Lines, matcher, Table } from '../parts.tsx'

/** Renders the page. */
export function Networks({ view: { topology }, query: { filter } }: PageProps) {
  const { networks, containers } = useMemo(() => choose(topology, filter), [topology, filter])
  const unmatched = filter && `Nothing matches “${filter}”.`
  return (
    <>
      <h1>Networks</h1>
      <div class="fields">
        <Filter value={filter} hint="Name, address, port, host, group or list entry" />
      </div>
      <h2>{counted(networks.length, 'network')}</h2>
      <Table
        name="Networks"
        rows={networks}
        empty={
          unmatched || (
            <>
              No networks exist. Create one with{' '}
              <code>docker network create --driver midonet NAME</code>
            </>
          )
        }
        columns={{
          Network: ({ id, name }) => <a href={linkTo('map', { network: id })}>{name}</a>,
          Subnets: ({ subnets }) => subnets.join(', '),
          Gateway: ({ gateways }) => gateways.join(', '),
          'Free addresses': ({ freeAddresses }) =>
            freeAddresses.map(({ count }) => count.toLocaleString('en')).join(', '),
          Router: ({ router }) => router,
          Egress: ({ egress }) => egress.join(', ') || 'none',
          Containers: ({ count }) => count,
        }}
      />
      <h2>{counted(containers.length, 'container')}</h2>
      <Table
        name="Containers"
        rows={containers}
        empty={unmatched || 'No container runs on these networks.'}
        columns={{
          Container: (container) => <ContainerLink container={container} />,
          Network: ({ endpoints }) => <Lines items={endpoints.map(({ network }) => network)} />,
          Host: ({ host }) => host,
          Addresses: ({ endpoints }) => (
            <Lines items={endpoints.map(({ addresses }) => addresses.join(', '))} />
          ),
          Published: ({ endpoints }) => (
            <Lines items={endpoints.flatMap((endpoint) => endpoint.published)} />
          ),
          Groups: ({ endpoints }) => (
            <GroupLinks groups={[...new Set(endpoints.flatMap(({ groups }) => groups))]} />
          ),
          Policy: ({ endpoints }) => (
            <Lines items={endpoints.map(({ lists }) => listsText(lists))} />
          ),
        }}
      />
    </>
  )
}

/** Returns the matching containers and networks. A network also matches if one of its containers does. */
function choose(topology: TopologyView, filter: string | undefined) {
  const matches = matcher(filter)
  const all = new Map(
    topology.networks.map((network) => {
      const router = network.routers.map(({ name }) => name).join(', ')
      return [network.id, { ...network, router, count: 0, isFound: false }]
    }),
  )
  const containers = topology.containers.filter(({ name, host, endpoints }) => {
    const found = endpoints.filter(({ bridge, addresses, published, groups, lists }) => {
      const on = all.get(bridge)
      if (on === undefined) return false
      const isFound = matches(
        name,
        host,
        addresses,
        published,
        groups,
        [listsText(lists), lists?.ingress, lists?.egress],
        on.name,
        on.subnets,
        on.router,
      )
      on.count++
      on.isFound ||= isFound
      return isFound
    })
    return found.length > 0
  })
  return {
    containers,
    networks: [...all.values()].filter(
      (network) =>
        network.isFound ||
        matches(network.name, network.subnets, network.gateways, network.router, network.switches),
    ),
  }
}
