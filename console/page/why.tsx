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

/** Shows the trace form and the trace for the source and destination in the URL. */
export function Why({ view, query: { from = '', to = '' } }: PageProps) {
  const [answer, setAnswer] = useState<PathView | Error>()
  const [times, setTimes] = useState(0)
  useEffect(() => {
    let isCurrent = true
    const take = (outcome: PathView | Error) => isCurrent && setAnswer(outcome)
    if (from && to) callApi<PathView>('path', { from, to }).then(take, take)
    else setAnswer(undefined)
    return () => {
      isCurrent = false
    }
  }, [from, to, times, view.stamp])
  const names = new Set(view.topology.containers.slice(0, offeredMax).map(({ name }) => name))
  return (
    <>
      <h1>Trace a connection</h1>
      <Form
        name="Trace"
        submit={(fields) => {
          location.hash = linkTo('why', { from: fields('From'), to: fields('To') })
          setTimes(times + 1)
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
          Enter a source and a destination. The request and its reply are simulated; no packets are
          sent.
        </p>
      ) : answer instanceof Error ? (
        <p class="notice bad" role="alert">
          {answer.message}
        </p>
      ) : (
        <Result path={answer} topology={view.topology} />
      )}
    </>
  )
}

function Result({ path, topology }: { path: PathView; topology: TopologyView }) {
  return (
    <>
      <p class={`notice ${tones[path.result]}`} role="status">
        <strong>{path.verdict}</strong>
      </p>
      {path.notes.map((note) => (
        <p key={note}>{note}</p>
      ))}
      {path.ways.map((direction, at) => (
        <Direction
          key={at}
          title={at === 0 ? 'Request' : 'Reply'}
          {...direction}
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
  topology,
}: PathDirection & { title: string; topology: TopologyView }) {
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
        <li class={refusal || unchecked ? 'unreached' : 'good'}>
          <small>{refusal ? 'not reached' : unchecked ? 'not confirmed' : 'to'}</small>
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
