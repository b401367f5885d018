/** The policy page. It starts with what needs a decision: denials, observed applications and unused entries. */
import { useEffect, useRef, useState } from 'preact/hooks'
import type { PolicyPage, ServicePolicy, UnusedEntries } from '../../api/console-view.ts'
import { duration } from '../../text/duration.ts'
import { groupBy } from '../../topology/group-by.ts'
import { linkTo } from '../address.ts'
import { callApi, type PageProps } from '../agent.ts'
import { ContainerLinks } from '../links.tsx'
import { Badge, counted, Filter, Lines, matcher, Table, Toolbar, usePages } from '../parts.tsx'
import { Incomplete, RangeField, rangeOf } from '../traffic.tsx'
import { DecisionCard, SuggestionCard } from './policy-cards.tsx'

const limits = {
  /** The number of entries that a cell shows. */
  entries: 20,
  /** A use of an entry need not change the view. */
  refreshMs: 5_000,
} as const

/** Follows the planner's page. A response never replaces that of a later request. */
function usePlanner({ view, query }: PageProps, without: readonly string[]) {
  const [state, setState] = useState<{ page?: PolicyPage; error?: string }>({})
  const counts = useRef({ sent: 0, shown: 0 })
  const { minutes } = rangeOf(query)
  const tick = Math.floor(Date.parse(view.now) / limits.refreshMs)
  useEffect(() => {
    const number = ++counts.current.sent
    const show = (next: typeof state) => {
      if (number < counts.current.shown) return
      counts.current.shown = number
      setState(next)
    }
    callApi<PolicyPage>('console/policies', { minutes, without }).then(
      (page) => show({ page }),
      (error) => show({ error: error.message }),
    )
  }, [view.stamp, view.trafficStamp, tick, minutes, without])
  return state
}

/** Renders the page. */
export function Policies(props: PageProps) {
  const { view, query } = props
  const [without, setWithout] = useState<readonly string[]>([])
  const { page, error } = usePlanner(props, without)
  const toggle = (id: string) =>
    setWithout(without.includes(id) ? without.filter((other) => other !== id) : [...without, id])
  return (
    <>
      <Toolbar title="Policies" query={query}>
        <Filter value={query.filter} hint="Project, service or entry" />
        <RangeField query={query} />
      </Toolbar>
      {query.project && (
        <p class="hint">
          Only the project {query.project} is shown. <a href={linkTo('policies')}>Show all</a>
        </p>
      )}
      {page === undefined ? (
        <p class={error ? 'notice warning' : 'empty'}>{error ?? 'Loading…'}</p>
      ) : page.services.length + page.decisions.length === 0 ? (
        <p class="empty">
          No container has a policy. Run <code>midonet observe</code> in the folder of a Compose
          project, and this page suggests one.
        </p>
      ) : (
        <Sections {...props} page={page} without={without} toggle={toggle} />
      )}
      <Incomplete traffic={{ ...view.traffic, moreConnections: 0 }} />
    </>
  )
}

function Sections({
  view,
  query,
  page,
  without,
  toggle,
}: PageProps & { page: PolicyPage; without: readonly string[]; toggle: (id: string) => void }) {
  const matches = matcher(query.filter)
  const isWanted = (project: string | undefined) => (query.project ?? project) === project
  const policies = page.services.filter(
    ({ name, project, networks, lists }) =>
      isWanted(project) &&
      matches(
        name,
        project,
        networks,
        ...lists.map(({ entries }) => entries.map(({ entry }) => entry)),
      ),
  )
  const unused = page.unused.filter(
    ({ project, name, entries }) => isWanted(project) && matches(project, name, entries),
  )
  const decisions = page.decisions.filter(
    ({ name, denials }) =>
      (isWanted(name) || denials.some(({ alsoIn }) => alsoIn === query.project)) &&
      (matches(name) || denials.some(({ from, to, entry }) => matches(name, from, to, entry))),
  )
  const [shown, more] = usePages(decisions, 'application', 5)
  // A denial by the lists of two applications is in both of their cards.
  const count = decisions
    .flatMap(({ denials }) => denials)
    .filter(
      ({ direction, alsoIn }) =>
        direction === 'egress' || !decisions.some(({ name }) => name === alsoIn),
    ).length
  const period = `in the last ${rangeOf(query).name}`
  return (
    <>
      <h2>
        {decisions.length === 0 ? 'No denials' : count === 0 ? 'Denials' : counted(count, 'denial')}
      </h2>
      {decisions.length === 0 && (
        <p class="hint">
          {`No list${query.filter ? ' that matches the filter' : ''} lacks an entry for the traffic ${period}.`}
        </p>
      )}
      {shown.map((decision) => (
        <DecisionCard
          key={`${decision.isProject} ${decision.name}`}
          decision={decision}
          without={without}
          toggle={toggle}
        />
      ))}
      {more}
      <Unused rows={unused} incomplete={page.incomplete} period={period} />
      <Observed policies={policies} page={page} now={view.now} />
      <Lists policies={policies} isOpen={Boolean(query.filter ?? query.project)} now={view.now} />
    </>
  )
}

function Unused({
  rows,
  incomplete,
  period,
}: {
  rows: readonly UnusedEntries[]
  incomplete: number
  period: string
}) {
  const [shown, more] = usePages(rows, 'list', 8)
  if (rows.length + incomplete === 0) return null
  return (
    <>
      <h2>Unused entries</h2>
      <p class="hint">
        {rows.length > 0 &&
          `No traffic has needed these ${period}. A rare job may still need them. `}
        {incomplete > 0 &&
          `The record of ${counted(incomplete, 'service')} has a gap ${period}, so their entries are not listed.`}
      </p>
      {rows.length > 0 && (
        <Table
          name="Unused entries"
          rows={shown}
          empty=""
          columns={{
            Service: ({ project, name }) => [project, name].filter(Boolean).join('-'),
            List: ({ direction }) => direction ?? 'stored list',
            Entries: ({ entries, count }) => <code>{bounded(entries, count).join(' ')}</code>,
          }}
        />
      )}
      {more}
    </>
  )
}

function bounded(texts: readonly string[], count: number): readonly string[] {
  const rest = count - limits.entries
  return rest > 0 ? [...texts.slice(0, limits.entries), `and ${rest} more`] : texts
}

function Observed({
  policies,
  page,
  now,
}: {
  policies: readonly ServicePolicy[]
  page: PolicyPage
  now: string
}) {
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
        const [kind, ...words] = subject.split(' ')
        const name = words.join(' ')
        const isProject = kind === 'project'
        // Two blocks for one service would undo each other.
        const omitted = page.decisions
          .filter((decision) => (isProject ? decision.name === name : !decision.isProject))
          .flatMap(({ lists }) => lists.map(({ service }) => service))
        return (
          <SuggestionCard
            key={subject}
            name={name}
            isProject={isProject}
            omitted={omitted}
            now={now}
          />
        )
      })}
      {more}
    </>
  )
}

function Lists({
  policies,
  isOpen,
  now,
}: {
  policies: readonly ServicePolicy[]
  isOpen: boolean
  now: string
}) {
  const listed = policies.filter(({ lists }) => lists.length > 0)
  const [shown, more] = usePages(
    [...groupBy(listed, ({ project }) => project || 'Without a project')],
    'project',
    20,
  )
  const cellOf = (wanted: string) => (policy: ServicePolicy) => {
    const { entries, count = 0 } = policy.lists.find(({ direction }) => direction === wanted) ?? {}
    if (!entries?.length) return entries ? 'none' : 'not filtered'
    const texts = entries.map(({ entry, storedList, lastUse }) => {
      const seconds = Math.round((Date.parse(now) - Date.parse(lastUse ?? now)) / 1000)
      const use = lastUse ? `used ${duration(Math.max(0, seconds))} ago` : 'no use recorded'
      return `${entry}${storedList ? ` of @${storedList}` : ''} (${use})`
    })
    return <Lines items={bounded(texts, count)} />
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
