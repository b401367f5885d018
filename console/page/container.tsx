/** The page of one container. It shows the same description as `midonet inspect`. */
import { useEffect, useState } from 'preact/hooks'
import { bandwidthText, listsText, unfilteredText } from '../../api/inspect-text.ts'
import type { ContainerDetails, EndpointDetails, PolicyRule } from '../../api/inspect-view.ts'
import { linkTo } from '../address.ts'
import { AgentError, callApi, type PageProps } from '../agent.ts'
import { GroupLinks } from '../links.tsx'
import { TrafficMap } from '../map/traffic-map.tsx'
import { Badge, Lines, Properties, Table, usePages } from '../parts.tsx'
import { ConnectionTable, Incomplete } from '../traffic.tsx'

const refreshMs = 2_000

/** Renders the page. */
export function Container(props: PageProps) {
  return <Loader key={`${props.query.name} ${props.query.host}`} {...props} />
}

function Loader({ view, query: { name = '', host } }: PageProps) {
  const [details, setDetails] = useState<ContainerDetails | AgentError>()
  // The agent's clock stops while the console is paused, and so do these requests.
  const tick = Math.floor(Date.parse(view.now) / refreshMs)
  useEffect(() => {
    const query = new URLSearchParams({ name, ...(host && { host }) })
    callApi<ContainerDetails>(`console/container?${query}`).then(setDetails, (error) => {
      if (error.code !== 'UNREACHABLE') setDetails(error)
    })
  }, [name, host, tick, view.stamp])
  if (details === undefined) return <p class="empty">Loading…</p>
  if (!(details instanceof AgentError)) return <Details view={view} container={details} />
  return (
    <>
      <h1>{name || 'Container'}</h1>
      <p class="empty">
        {details.code === 'NOT_FOUND'
          ? `This container is not running on ${host ?? 'any host'}.`
          : 'The address of this page does not identify one container.'}{' '}
        <a href={linkTo('networks')}>Show all containers</a>
      </p>
    </>
  )
}

function Details({ view, container }: Pick<PageProps, 'view'> & { container: ContainerDetails }) {
  const { name, host, isInterface, endpoints, pools, connections } = container
  return (
    <>
      <h1>{name}</h1>
      <p class="actions">
        <span>
          {isInterface ? 'Interface' : 'Container'} on host {host}
        </span>
        <a href={linkTo('why', { from: name })}>Trace from here</a>
        <a href={linkTo('map', { view: 'topology', container: name })}>Show its topology</a>
      </p>
      {container.unfiltered && <p>{unfilteredText(container.unfiltered)}</p>}
      {endpoints.map((endpoint) => (
        <Endpoint key={endpoint.id} endpoint={endpoint} />
      ))}
      {pools.length > 0 && (
        <>
          <h2>Load balancers</h2>
          <Table
            name="Load balancers"
            rows={pools}
            empty=""
            columns={{
              Balancer: ({ balancer }) => <a href={linkTo('balancers')}>{balancer ?? 'unnamed'}</a>,
              Pool: (pool) => pool.name,
              VIPs: ({ vips }) => vips.join(', '),
              State: ({ state }) => (
                <Badge tone={state === 'active' ? 'good' : 'bad'}>{state}</Badge>
              ),
            }}
          />
        </>
      )}
      <h2>Recent connections</h2>
      {connections.length > 0 && (
        <TrafficMap
          topology={view.topology}
          connections={connections}
          query={{ container: name }}
        />
      )}
      <ConnectionTable now={view.now} rows={connections} empty="There was no recent traffic." />
      <Incomplete traffic={container} />
    </>
  )
}

function Endpoint({ endpoint }: { endpoint: EndpointDetails }) {
  const { network, bridge, addresses, published, groups, policy } = endpoint
  return (
    <section class="card" aria-label={`Network ${network}`}>
      <h2>
        Network <a href={linkTo('map', { network: bridge })}>{network}</a>{' '}
        {!endpoint.isUp && <Badge tone="bad">port down</Badge>}
      </h2>
      <Properties
        values={{
          Addresses: addresses.length > 0 ? <Lines items={addresses} /> : 'none',
          'Published ports': published.length > 0 ? <Lines items={published} /> : 'none',
          'Security groups': groups.length > 0 ? <GroupLinks groups={groups} /> : 'none',
          'Network policy': listsText(endpoint.lists),
          'Bandwidth limit': bandwidthText(endpoint.bandwidth),
          'MAC address': endpoint.mac,
          'Host interface': endpoint.interface,
          'Allowed sources': endpoint.allowedAddresses.join(', '),
        }}
      />
      <div class="columns">
        <Rules title="Inbound policy" rules={policy.inbound} />
        <Rules title="Outbound policy" rules={policy.outbound} />
      </div>
      {policy.network.length > 0 && (
        <Rules title="Network and router rules" rules={policy.network} />
      )}
    </section>
  )
}

function Rules({ title, rules }: { title: string; rules: readonly PolicyRule[] }) {
  const [shown, more] = usePages(rules, 'rule')
  return (
    <div>
      <h3>{title}</h3>
      {rules.length === 0 && <p class="row">Not filtered</p>}
      {shown.map(({ text, source, depth, isEnforced }, at) => (
        <div class="row" key={at}>
          <span>
            {'↳ '.repeat(depth)}
            {text} {!isEnforced && <Badge tone="warning">not enforced</Badge>}
          </span>
          <small>{source}</small>
        </div>
      ))}
      {more}
    </div>
  )
}
