/** The page that shows each service's lists, their use, and the line that would allow what they have denied. */
import { useState } from 'preact/hooks'
import { linkTo } from '../address.ts'
import type { PageProps } from '../agent.ts'
import { ContainerLinks } from '../links.tsx'
import { Badge, counted, Filter, matcher, usePages } from '../parts.tsx'
import { type ListUse, type ServicePolicy, servicePolicies } from '../policy-use.ts'
import { chooseConnections, Incomplete, RangeField } from '../traffic.tsx'

/** Renders the page. */
export function Policies({ view, query }: PageProps) {
  const matches = matcher(query.filter)
  const all = servicePolicies(view.topology, chooseConnections(view, { range: query.range }))
  const selected = all.filter(({ name, network, lists }) =>
    matches(
      name,
      network,
      ...lists.flatMap(({ entries, missing }) =>
        [...entries, ...missing].map(({ entry }) => entry),
      ),
    ),
  )
  const [shown, more] = usePages(selected, 'service', 24)
  return (
    <>
      <h1>Policies</h1>
      <div class="fields">
        <Filter value={query.filter} hint="Service, network or entry" />
        <RangeField query={query} />
      </div>
      {selected.length === 0 && (
        <p class="empty">
          {all.length > 0 ? (
            'No policy matches the filter.'
          ) : (
            <>
              No container has a policy. Give a service the label <code>org.midonet.egress</code> or{' '}
              <code>org.midonet.ingress</code>.
            </>
          )}
        </p>
      )}
      <div class="policies">
        {shown.map((policy) => (
          <Service key={`${policy.network} ${policy.containers[0]?.name}`} policy={policy} />
        ))}
      </div>
      {more}
      <Incomplete traffic={view.traffic} />
    </>
  )
}

function Service({
  policy: { name, network, containers, observes, lists },
}: {
  policy: ServicePolicy
}) {
  return (
    <section class="card">
      <div class="title">
        <h2>{name}</h2>
        <Badge tone={observes ? 'warning' : 'good'}>{observes ? 'observe mode' : 'enforced'}</Badge>
      </div>
      <p class="hint">
        On {network}: <ContainerLinks containers={containers} filter={network} />
      </p>
      {lists.map((list) => (
        <List key={list.direction} list={list} service={name} observes={observes} />
      ))}
    </section>
  )
}

function List({ list, service, observes }: { list: ListUse; service: string; observes: boolean }) {
  const { direction, entries, missing } = list
  const [chosen, setChosen] = useState<readonly string[]>([])
  const [shown, more] = usePages(missing, 'denial', 8)
  const added = missing.map(({ entry }) => entry).filter((entry) => chosen.includes(entry))
  const all = [...entries.map(({ entry }) => entry), ...added]
  const others = new Set(
    missing.flatMap(({ entry, alsoDeniedBy }) => (added.includes(entry) ? alsoDeniedBy : [])),
  )
  const toggle = (entry: string) =>
    setChosen(chosen.includes(entry) ? chosen.filter((one) => one !== entry) : [...chosen, entry])
  return (
    <>
      <h3>{direction === 'ingress' ? 'Ingress' : 'Egress'}</h3>
      {entries.length === 0 && <p class="hint">Nothing is allowed.</p>}
      {entries.map(({ entry, peers, packets }) => (
        <div class="row" key={entry}>
          <code>{entry}</code>
          <small title={peers.join(', ')}>
            {packets === 0
              ? 'unused'
              : `${counted(packets, 'packet')}, ${peers.length === 1 ? peers[0] : counted(peers.length, 'peer')}`}
          </small>
        </div>
      ))}
      {shown.map(({ entry, alsoDeniedBy }) => (
        <div class="row" key={entry}>
          <code>{entry}</code>
          <a
            class={`badge ${observes ? 'warning' : 'bad'}`}
            href={linkTo('flows', { filter: service, verdict: 'denied' })}
          >
            {observes ? '! would be denied' : '✕ denied'}
            {alsoDeniedBy.length > 0 && ' by both lists'}
          </a>
          <button
            type="button"
            aria-label={`Allow ${entry}`}
            aria-pressed={chosen.includes(entry)}
            onClick={() => toggle(entry)}
          >
            Allow
          </button>
        </div>
      ))}
      {more}
      {added.length > 0 && (
        <>
          <p class="hint">
            Replace this line in the <code>labels</code> or <code>driver_opts</code> of {service},
            and check the ports. If the list comes from a stored list, use{' '}
            <code>midonet policy add</code> instead.
          </p>
          <pre class="paste">{`org.midonet.${direction}: "${all.join(' ')}"`}</pre>
          {[...others].map((peer) => (
            <OtherList key={peer} peer={peer} direction={direction} />
          ))}
        </>
      )}
    </>
  )
}

function OtherList({ peer, direction }: { peer: string; direction: ListUse['direction'] }) {
  return (
    <p class="hint">
      Also allow the connection in the{' '}
      <a href={linkTo('policies', { filter: peer })}>
        {direction === 'egress' ? 'ingress' : 'egress'} list of {peer}
      </a>
      .
    </p>
  )
}
