/** The policy page. It starts with what needs a decision: denials, observed applications and unused entries. */
import { groupBy } from '../../topology/group-by.ts'
import type { PageProps } from '../agent.ts'
import { findDenials } from '../denials.ts'
import { ContainerLinks } from '../links.tsx'
import { Badge, counted, Filter, Lines, matcher, Table, Toolbar, usePages } from '../parts.tsx'
import { type ServicePolicy, servicePolicies } from '../policy-use.ts'
import { chooseConnections, Incomplete, RangeField, rangeOf } from '../traffic.tsx'
import { DenialCard, SuggestionCard } from './policy-cards.tsx'

/** The number of entries that a cell shows. */
const entriesMax = 20

/** Renders the page. */
export function Policies({ view, query }: PageProps) {
  const matches = matcher(query.filter)
  const connections = chooseConnections(view, { range: query.range })
  const all = servicePolicies(view.topology, connections)
  const policies = all.filter(({ name, project, networks, lists }) =>
    matches(
      name,
      project,
      networks,
      ...lists.map(({ entries }) => entries.map(({ entry }) => entry)),
    ),
  )
  const denials = findDenials(view.topology, connections).filter(
    ({ project, from, to, amendments }) =>
      matches(project, from, to, ...amendments.map(({ added }) => added)),
  )
  const [shown, more] = usePages(denials, 'denial', 5)
  const period = `in the last ${rangeOf(query).name}`
  return (
    <>
      <Toolbar title="Policies" query={query}>
        <Filter value={query.filter} hint="Project, service or entry" />
        <RangeField query={query} />
      </Toolbar>
      {all.length === 0 ? (
        <p class="empty">
          No container has a policy. Give a service the label <code>org.midonet.observe=true</code>{' '}
          and <code>dns: 169.254.0.53</code>, and this page suggests one.
        </p>
      ) : (
        <>
          <h2>{denials.length === 0 ? 'No denials' : counted(denials.length, 'denial')}</h2>
          <p class="hint">
            {denials.length === 0
              ? `No list${query.filter ? ' that matches the filter' : ''} lacks an entry for the traffic ${period}.`
              : 'To allow one, put its lines into the Compose file. A list in driver_opts must be changed there.'}
          </p>
          {shown.map((denial) => (
            <DenialCard key={denial.key} denial={denial} />
          ))}
          {more}
          <Unused policies={policies} period={period} />
          <Observed policies={policies} now={view.now} />
          <Lists policies={policies} isOpen={Boolean(query.filter)} />
        </>
      )}
      <Incomplete traffic={view.traffic} />
    </>
  )
}

function Unused({ policies, period }: { policies: readonly ServicePolicy[]; period: string }) {
  const rows = policies.flatMap((policy) =>
    policy.lists.flatMap(({ direction, entries }) => {
      const unused = entries.flatMap(({ entry, packets }) => (packets === 0 ? entry : []))
      return unused.length === 0 ? [] : { policy, direction, unused }
    }),
  )
  const [shown, more] = usePages(rows, 'list', 8)
  if (rows.length === 0) return null
  return (
    <>
      <h2>Unused entries</h2>
      <p class="hint">
        No listed connection has needed these {period}. A rare job may still need them.
      </p>
      <Table
        name="Unused entries"
        rows={shown}
        empty=""
        columns={{
          Service: ({ policy }) => [policy.project, policy.name].filter(Boolean).join('-'),
          List: ({ direction }) => direction,
          Entries: ({ unused }) => <code>{bounded(unused).join(' ')}</code>,
        }}
      />
      {more}
    </>
  )
}

function bounded(texts: readonly string[]): readonly string[] {
  const rest = texts.length - entriesMax
  return rest > 0 ? [...texts.slice(0, entriesMax), `and ${rest} more`] : texts
}

function Observed({ policies, now }: { policies: readonly ServicePolicy[]; now: string }) {
  const subjects = policies
    .filter(({ observes }) => observes)
    .flatMap(({ project, networks }) =>
      project ? `project ${project}` : networks.map((name) => `network ${name}`),
    )
  const [shown, more] = usePages([...new Set(subjects)], 'application', 3)
  if (shown.length === 0) return null
  return (
    <>
      <h2>Observed applications</h2>
      {shown.map((subject) => {
        const [kind, ...name] = subject.split(' ')
        return (
          <SuggestionCard
            key={subject}
            name={name.join(' ')}
            isProject={kind === 'project'}
            now={now}
          />
        )
      })}
      {more}
    </>
  )
}

function Lists({ policies, isOpen }: { policies: readonly ServicePolicy[]; isOpen: boolean }) {
  const listed = policies.filter(({ lists }) => lists.length > 0)
  const [shown, more] = usePages(
    [...groupBy(listed, ({ project }) => project ?? 'Without a project')],
    'project',
    20,
  )
  const cellOf = (wanted: string) => (policy: ServicePolicy) => {
    const { entries } = policy.lists.find(({ direction }) => direction === wanted) ?? {}
    if (!entries?.length) return entries ? 'none' : 'not filtered'
    const texts = entries.map(
      ({ entry, packets }) => `${entry} (${packets ? counted(packets, 'packet') : 'unused'})`,
    )
    return <Lines items={bounded(texts)} />
  }
  if (shown.length === 0) return null
  return (
    <>
      <h2>All lists</h2>
      {shown.map(([project, rows]) => (
        <details key={project} open={isOpen}>
          <summary>{`${project}: ${counted(rows.length, 'service')}`}</summary>
          <Table
            name={`Lists of ${project}`}
            rows={rows}
            empty=""
            columns={{
              Service: ({ name, observes, networks, containers }) => (
                <>
                  {name} {observes && <Badge tone="warning">observe mode</Badge>}
                  <small>
                    <ContainerLinks containers={containers} filter={name} /> on{' '}
                    {networks.join(', ')}
                  </small>
                </>
              ),
              Ingress: cellOf('ingress'),
              Egress: cellOf('egress'),
            }}
          />
        </details>
      ))}
      {more}
    </>
  )
}
