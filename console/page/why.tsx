/** `midonet trace A B`, drawn: the devices on the way, and in red where it ends. */
import { useEffect, useState } from 'preact/hooks'
import type { PathView } from '../../api/console-view.ts'
import { linkTo } from '../address.ts'
import { ask, type PageProps } from '../agent.ts'
import { Field, Form } from '../parts.tsx'

/** Names that the fields offer. */
const offeredMax = 300

export function Why({ view, query: { from = '', to = '' } }: PageProps) {
  const [answer, setAnswer] = useState<PathView | Error>()
  const [times, setTimes] = useState(0)
  useEffect(() => {
    let isCurrent = true
    const take = (outcome: PathView | Error) => isCurrent && setAnswer(outcome)
    if (from && to) ask<PathView>('path', { from, to }).then(take, take)
    else setAnswer(undefined)
    return () => {
      isCurrent = false
    }
  }, [from, to, times, view.stamp])
  const names = new Set(view.topology.containers.slice(0, offeredMax).map(({ name }) => name))
  return (
    <>
      <h1>Why can A not reach B?</h1>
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
          hint="db:5432, dns:53/udp or :8080"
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
          Name two ends. The packet and its answer are simulated; nothing is sent.
        </p>
      ) : answer instanceof Error ? (
        <p class="notice bad" role="alert">
          {answer.message}
        </p>
      ) : (
        <>
          <p
            class={`notice ${answer.ways.some((way) => way.refusal) ? 'bad' : 'good'}`}
            role="status"
          >
            <strong>{answer.verdict}</strong>
          </p>
          {answer.ways.map((way, at) => (
            <Way key={at} title={at === 0 ? 'The way there' : 'The way back'} {...way} />
          ))}
          <p>
            <a href={location.href}>Link to this answer</a>
          </p>
        </>
      )}
    </>
  )
}

function Way({ title, from, to, steps, refusal }: PathView['ways'][number] & { title: string }) {
  const devices = steps.flatMap(
    (step) => /^(?:bridge|router) [^:]+|(?<=out to )host [^\s,]+/.exec(step)?.[0] ?? [],
  )
  const passed = devices.filter((device, at) => device !== devices[at - 1])
  return (
    <section class="card">
      <h2>{title}</h2>
      <ol class="path">
        <li>
          <small>from</small>
          {from}
        </li>
        {passed.map((device, at) => {
          const [kind, ...name] = device.split(' ')
          return (
            <li key={at}>
              <small>{kind}</small>
              {name.join(' ')}
            </li>
          )
        })}
        {refusal && (
          <li class="bad">
            <small>ends here</small>
            {refusal}
          </li>
        )}
        <li class={refusal ? 'unreached' : 'good'}>
          <small>{refusal ? 'not reached' : 'to'}</small>
          {to}
        </li>
      </ol>
      <details>
        <summary>Each decision</summary>
        <pre>{steps.join('\n')}</pre>
      </details>
    </section>
  )
}
