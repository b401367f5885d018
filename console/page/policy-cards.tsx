/** The parts of Compose files that the policy page offers: the lines that allow a denial, and a whole suggestion. */
import { Fragment } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { serviceText, verdictText } from '../../api/inspect-text.ts'
import type { ProjectSuggestion, Suggestion } from '../../api/policy.ts'
import { formatProject, formatSuggestion, scalar, warningsOf } from '../../api/suggestion-text.ts'
import { callApi } from '../agent.ts'
import type { Denial } from '../denials.ts'
import { Badge, Copy } from '../parts.tsx'
import { styleOf } from '../traffic.tsx'

/** In a cluster, each suggestion passes through the store. */
const refreshMs = 10_000

/** The attribute that lets the keyboard scroll a long text. */
const scrollable = { tabIndex: 0 }

/** Renders a denial with the lines of each list that denies it. The new entries are marked. */
export function DenialCard({
  denial: { project, from, to, flow, amendments },
}: {
  denial: Denial
}) {
  const isLookup = flow.protocol === 'dns'
  const title = `${project ? `${project}: ` : ''}${from} → ${to}, ${isLookup ? 'lookup' : serviceText(flow)}`
  const { tone, sign } = styleOf(flow.verdict)
  const lines = amendments.map(({ service, project: own, direction, kept, added }, at) => {
    // The replicas of one service may connect to each other.
    const isSame = at > 0 && amendments[0]?.service === service && amendments[0].project === own
    const owner = `  ${scalar(service)}:${own && own !== project ? ` # in the project ${own}` : ''}\n    labels:\n`
    const start = `${isSame ? '' : owner}      org.midonet.${direction}: "${[...kept, ''].join(' ')}`
    return { start, added: added.join(' '), end: `"${isLookup ? ' # check the port' : ''}\n` }
  })
  return (
    <section class="card decision">
      <div class="title">
        <h3>{title}</h3>
        <Badge
          tone={tone}
        >{`${sign}${verdictText(flow)}${amendments.length > 1 ? ' by both lists' : ''}`}</Badge>
        <Copy
          text={lines.map(({ start, added, end }) => `${start}${added}${end}`).join('')}
          what={title}
        />
      </div>
      <pre class="paste" {...scrollable}>
        {lines.map(({ start, added, end }) => (
          <Fragment key={start}>
            {start}
            <mark>{added}</mark>
            {end}
          </Fragment>
        ))}
      </pre>
    </section>
  )
}

/** Renders the file that `midonet policy suggest --all` prints for a project or a network. */
export function SuggestionCard({
  name,
  isProject,
  now,
}: {
  name: string
  isProject: boolean
  now: string
}) {
  const [state, setState] = useState<{ text?: string; warnings: readonly string[] }>()
  const tick = Math.floor(Date.parse(now) / refreshMs)
  useEffect(() => {
    const route = isProject ? 'project-suggestion?project' : 'suggestion?network'
    callApi<ProjectSuggestion | Suggestion>(
      `policy/${route}=${encodeURIComponent(name)}&all=true`,
    ).then(
      (suggestion) => {
        const text =
          'project' in suggestion ? formatProject(suggestion) : formatSuggestion(suggestion)
        setState({ text: `${text}\n`, warnings: warningsOf(suggestion) })
      },
      (error) => setState({ warnings: [error.message] }),
    )
  }, [name, isProject, tick])
  const title = isProject ? `${name}: compose.override.yaml` : `Network ${name}`
  return (
    <section class="card decision">
      <div class="title">
        <h3>{title}</h3>
        <Badge tone="warning">observe mode</Badge>
        {state?.text && <Copy text={state.text} what={title} />}
      </div>
      {state?.warnings.map((warning) => (
        <p class="notice warning" key={warning}>
          {warning}
        </p>
      ))}
      {(state === undefined || state.text) && (
        <pre class="paste" {...scrollable}>
          {state?.text ?? 'Loading…'}
        </pre>
      )}
    </section>
  )
}
