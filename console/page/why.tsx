/** The trace page: the result of `midonet trace A B` as a diagram of the devices on the path. */
import { useEffect, useState } from 'preact/hooks'
import type { PathDirection, PathView, TopologyView } from '../../api/console-view.ts'
import { linkTo } from '../address.ts'
import { callApi, type PageProps } from '../agent.ts'
import { NameLink } from '../links.tsx'
import { Field, Form } from '../parts.tsx'

/** The number of container names that the input fields suggest. */
const offeredMax = 300

/** Only a path that was checked to its end is green. */
const tones = { reachable: 'good', unreachable: 'bad', intermittent: 'bad', unknown: '' } as const

/** The network delivers a request to a closed port too. */
const listenerNotes = {
  found: { tone: 'good', text: 'A process listens on the port.', end: 'to' },
  missing: {
    tone: 'warning',
    text: 'But no process was found that listens on the port, so expect a refused connection.',
    end: 'no listener',
  },
  unchecked: {
    tone: '',
    text: 'Only the network was checked. A process must also listen on the port.',
    end: 'listener not checked',
  },
} as const

/** Shows the trace form and the trace for the source and destination in the URL. */
export function Why({ view, query: { from = '', to = '' } }: PageProps) {
  const [last, setLast] = useState<{ question: string; stamp: string; answer: PathView | Error }>()
  const [times, setTimes] = useState(0)
  const question = JSON.stringify([from, to, times])
  const { stamp } = view
  useEffect(() => {
    let isCurrent = true
    const take = (answer: PathView | Error) => isCurrent && setLast({ question, stamp, answer })
    if (from && to) callApi<PathView>('path', { from, to }).then(take, take)
    return () => {
      isCurrent = false
    }
  }, [question, stamp])
  const answer = last?.question === question ? last.answer : undefined
  const names = new Set(view.topology.containers.slice(0, offeredMax).map(({ name }) => name))
  return (
    <>
      <h1>Trace a connection</h1>
      <Form
        name="Trace"
        submit={(fields) => {
          location.hash = linkTo('why', { from: fields('From'), to: fields('To') })
          setTimes(times + 1)
          return undefined
        }}
      >
        <Field
          key={`from ${from}`}
          name="From"
          hint="web, 10.1.0.2 or outside"
          value={from}
          list="names"
        />
        <Field
          key={`to ${to}`}
          name="To"
          hint="db:5432, example.com:443 or :8080"
          value={to}
          list="names"
        />
      </Form>
      <datalist id="names">
        {[...names].map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      {answer === undefined ? (
        <p class="empty">
          {from && to
            ? 'Tracing…'
            : 'Enter a source and a destination. The request and its reply are simulated; no packets are sent.'}
        </p>
      ) : answer instanceof Error ? (
        <p class="notice bad" role="alert">
          {answer.message}
        </p>
      ) : (
        <div class={last?.stamp === stamp ? '' : 'stale'}>
          <Result path={answer} topology={view.topology} />
        </div>
      )}
    </>
  )
}

function Result({ path, topology }: { path: PathView; topology: TopologyView }) {
  const listener = path.listener && listenerNotes[path.listener]
  return (
    <>
      <p class={`notice ${listener?.tone ?? tones[path.result]}`} role="status">
        <strong>{path.verdict}</strong>
        {listener && `. ${listener.text}`}
      </p>
      {path.notes.map((note) => (
        <p key={note}>{note}</p>
      ))}
      {path.ways.map((direction, at) => (
        <Direction
          key={at}
          title={at === 0 ? 'Request' : 'Reply'}
          {...direction}
          listener={at === 0 ? listener : undefined}
          topology={topology}
        />
      ))}
      <p>
        <a href={location.href}>Link to this trace</a>
      </p>
    </>
  )
}

function Direction({
  title,
  from,
  to,
  steps,
  hops,
  refusal,
  unchecked,
  listener,
  topology,
}: PathDirection & {
  title: string
  listener: { tone: string; end: string } | undefined
  topology: TopologyView
}) {
  return (
    <section class="card">
      <h2>{title}</h2>
      <ol class="path">
        <li>
          <small>from</small>
          <NameLink name={from} topology={topology} />
        </li>
        {hops.map(({ kind, name }, at) => (
          <li key={at}>
            <small>{kind}</small>
            {name}
          </li>
        ))}
        {refusal && (
          <li class="bad">
            <small>dropped</small>
            {refusal}
          </li>
        )}
        {unchecked && (
          <li>
            <small>not checked</small>
            {unchecked}
          </li>
        )}
        <li class={refusal || unchecked ? 'unreached' : (listener?.tone ?? 'good')}>
          <small>
            {refusal ? 'not reached' : unchecked ? 'not confirmed' : (listener?.end ?? 'to')}
          </small>
          <NameLink name={to} topology={topology} />
        </li>
      </ol>
      <details>
        <summary>Trace steps</summary>
        <pre>{steps.join('\n')}</pre>
      </details>
    </section>
  )
}
