/** The parts of Compose files that the policy page offers: the lines that allow denials, and a whole suggestion. */
import { Fragment } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Decision, DenialRow } from '../../api/console-view.ts'
import { withUsualPort } from '../../api/plan.ts'
import type { ProjectSuggestion, Suggestion } from '../../api/policy.ts'
import { formatProject, formatSuggestion, scalar, warningsOf } from '../../api/suggestion-text.ts'
import { groupBy } from '../../topology/group-by.ts'
import { callApi } from '../agent.ts'
import { Badge, Copy, counted, Table, usePages } from '../parts.tsx'
import { styleOf } from '../traffic.tsx'

/** In a cluster, each suggestion passes through the store. */
const refreshMs = 10_000

/** The attribute that lets the keyboard scroll a long text. */
const scrollable = { tabIndex: 0 }

/** Renders the denials of an application, each with its command, and one block of labels for the selected ones. */
export function DecisionCard({
  decision,
  without,
  toggle,
}: {
  decision: Decision
  without: readonly string[]
  toggle: (id: string) => void
}) {
  const { name, denials, notes } = decision
  const [shown, more] = usePages(denials, 'denial', 10)
  return (
    <section class="card decision">
      <div class="title">
        <h3>{name}</h3>
      </div>
      {denials.length > 0 && (
        <Table
          name={`Denials of ${name}`}
          rows={shown}
          empty=""
          columns={{
            Connection: ({ id, from, to, isObserved }) => (
              <>
                {!isObserved && (
                  <input
                    type="checkbox"
                    aria-label={`Include ${from} → ${to} in the labels`}
                    checked={!without.includes(id)}
                    onChange={() => toggle(id)}
                  />
                )}
                {` ${from} → ${to}`}
              </>
            ),
            Verdict: (denial) => <Verdict denial={denial} />,
            'To allow it': (denial) => <Remedy denial={denial} />,
          }}
        />
      )}
      {more}
      {notes.map((note) => (
        <p class="notice warning" key={note}>
          {note}
        </p>
      ))}
      <Labels decision={decision} />
    </section>
  )
}

function Verdict({ denial: { isObserved, isByBothLists, count, unit } }: { denial: DenialRow }) {
  const { tone, sign } = styleOf(isObserved ? 'observed' : 'refused')
  const verdict = isObserved ? 'would be denied' : 'denied'
  return (
    <>
      <Badge tone={tone}>{`${sign}${verdict}${isByBothLists ? ' by both lists' : ''}`}</Badge>
      <small>{counted(count, unit.slice(0, -1))}</small>
    </>
  )
}

function Remedy({ denial }: { denial: DenialRow }) {
  const { from, to, command, isObserved, lacksPort, warning, alsoIn } = denial
  if (isObserved) return <>See the suggestion below.</>
  const remarks = [
    lacksPort && 'A lookup has no port, so check 443.',
    warning,
    alsoIn && `${command ? 'Without the command, it' : 'It'} also needs the lines of ${alsoIn}.`,
  ].filter(Boolean)
  return (
    <>
      <code>{command ?? withUsualPort(denial)}</code>{' '}
      {command && <Copy text={command} what={`the command for ${from} → ${to}`} />}
      {remarks.length > 0 && <small>{remarks.join(' ')}</small>}
    </>
  )
}

/** Renders the complete labels that change. The new entries are marked. */
function Labels({ decision: { name, lists, denials } }: { decision: Decision }) {
  if (lists.length === 0) return null
  const lines = [...groupBy(lists, ({ service }) => service)].flatMap(([service, own]) =>
    own.map(({ direction, kept, added }, at) => {
      const head = at === 0 ? `  ${scalar(service)}:\n    labels:\n` : ''
      const isGuessed = denials.some(
        (denial) =>
          denial.lacksPort && denial.service === service && added.includes(withUsualPort(denial)),
      )
      return {
        key: `${service} ${direction}`,
        start: `${head}      org.midonet.${direction}: "${[...kept, ''].join(' ')}`,
        added: added.join(' '),
        end: `"${isGuessed ? ' # check the port' : ''}\n`,
      }
    }),
  )
  const verb = denials.some(({ command }) => command) ? 'Or replace' : 'Replace'
  return (
    <>
      <div class="title">
        <p class="hint">
          {verb} these labels to allow the selected denials. A list in driver_opts must be changed
          there.
        </p>
        <Copy
          text={lines.map(({ start, added, end }) => `${start}${added}${end}`).join('')}
          what={`the labels of ${name}`}
        />
      </div>
      <pre class="paste" {...scrollable}>
        {lines.map(({ key, start, added, end }) => (
          <Fragment key={key}>
            {start}
            <mark>{added}</mark>
            {end}
          </Fragment>
        ))}
      </pre>
    </>
  )
}

/** Renders the file that `midonet policy suggest --all` prints for a project or a network, without some services. */
export function SuggestionCard({
  name,
  isProject,
  omitted,
  now,
}: {
  name: string
  isProject: boolean
  omitted: readonly string[]
  now: string
}) {
  const [state, setState] = useState<{ found?: ProjectSuggestion | Suggestion; error?: string }>({})
  const tick = Math.floor(Date.parse(now) / refreshMs)
  useEffect(() => {
    const route = isProject ? 'project-suggestion?project' : 'suggestion?network'
    callApi<ProjectSuggestion | Suggestion>(
      `policy/${route}=${encodeURIComponent(name)}&all=true`,
    ).then(
      (found) => setState({ found }),
      (error) => setState({ error: error.message }),
    )
  }, [name, isProject, tick])
  const { found, error } = state
  const title = isProject ? name : `Network ${name}`
  const text = found && `${textOf(found, omitted)}\n`
  const command = found && 'project' in found && !found.isStack && `midonet enforce -p ${name}`
  return (
    <section class="card decision">
      <div class="title">
        <h3>{title}</h3>
        <Badge tone="warning">observe mode</Badge>
        {text && <Copy text={text} what={`the suggestion for ${title}`} />}
      </div>
      {command && (
        <p>
          To enforce these lists, run <code>{command}</code> <Copy text={command} what={command} />
        </p>
      )}
      {(found ? warningsOf(found) : error ? [error] : []).map((warning) => (
        <p class="notice warning" key={warning}>
          {warning}
        </p>
      ))}
      {error === undefined && (
        <pre class="paste" {...scrollable}>
          {text ?? 'Loading…'}
        </pre>
      )}
    </section>
  )
}

function textOf(found: ProjectSuggestion | Suggestion, omitted: readonly string[]): string {
  const isShown = ({ name }: { readonly name: string }) => !omitted.includes(name)
  return 'project' in found
    ? formatProject({ ...found, services: found.services.filter(isShown) })
    : formatSuggestion({ ...found, services: found.services.filter(isShown) })
}
