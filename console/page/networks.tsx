/** The page that lists the networks and containers of all hosts. */
import { useMemo } from 'preact/hooks'
import type { TopologyView } from '../../api/console-view.ts'
import { linkTo } from '../address.ts'
import type { PageProps } from '../agent.ts'
import { counted, Filter, matcher, Table } from '../parts.tsx'

/** Renders the page. */
export function Networks({ view: { topology }, query: { filter } }: PageProps) {
  const { networks, containers } = useMemo(() => choose(topology, filter), [topology, filter])
  const unmatched = filter && `Nothing matches “${filter}”.`
  return (
    <>
      <h1>Networks</h1>
      <div class="fields">
        <Filter value={filter} hint="Name, address, port, host or group" />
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
          Router: ({ router }) => router,
          Egress: ({ hasWayOut }) => (hasWayOut ? 'yes' : 'no'),
          Containers: ({ count }) => count,
        }}
      />
      <h2>{counted(containers.length, 'container')}</h2>
      <Table
        name="Containers"
        rows={containers}
        empty={unmatched || 'No container runs on these networks.'}
        columns={{
          Container: ({ name }) => <a href={linkTo('map', { container: name })}>{name}</a>,
          Network: ({ network }) => topology.networks[network]?.name,
          Host: ({ host }) => host,
          Addresses: ({ addresses }) => addresses.join(', '),
          Published: ({ published }) => published.join(', '),
          Groups: ({ groups }) => groups.join(', '),
        }}
      />
    </>
  )
}

/** Returns the matching containers and networks. A network also matches if one of its containers does. */
function choose(topology: TopologyView, filter: string | undefined) {
  const matches = matcher(filter)
  const routers = new Map(topology.routers.map(({ id, name }) => [id, name]))
  const all = topology.networks.map((one) => ({
    ...one,
    router: one.routers.map((id) => routers.get(id)).join(', '),
    count: 0,
    isFound: false,
  }))
  const containers = topology.containers.filter(
    ({ name, host, addresses, published, groups, network }) => {
      const on = all[network]
      if (on === undefined) return false
      const isFound = matches(
        name,
        host,
        addresses,
        published,
        groups,
        on.name,
        on.subnets,
        on.router,
      )
      on.count++
      on.isFound ||= isFound
      return isFound
    },
  )
  return {
    containers,
    networks: all.filter(
      (one) => one.isFound || matches(one.name, one.subnets, one.router, one.switches),
    ),
  }
}
