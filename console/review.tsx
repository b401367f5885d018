/** The review dialog, which shows the connections that a change would block before it is applied. */
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import type { Preview } from '../api/console-view.ts'
import { callApi } from './agent.ts'
import { counted, Table } from './parts.tsx'

/** Proposes a change, given as a title and the operations of a transaction. */
export type Propose = (title: string, ...operations: readonly object[]) => void

interface Proposal {
  readonly title: string
  readonly operations: readonly object[]
}

/** Returns the function that proposes a change, and the dialog to render. */
export function useReview() {
  const [proposal, setProposal] = useState<Proposal>()
  const propose: Propose = (title, ...operations) => setProposal({ title, operations })
  return [
    propose,
    proposal && <Review key="review" {...proposal} done={() => setProposal(undefined)} />,
  ] as const
}

function Review({ title, operations, done }: Proposal & { done: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [preview, setPreview] = useState<Preview>()
  const [error, setError] = useState<Error>()
  const [isSent, setSent] = useState(false)
  useLayoutEffect(() => {
    dialog.current?.showModal()
    callApi<Preview>('console/preview', { operations }).then(setPreview, setError)
  }, [operations])
  const close = () => dialog.current?.close()
  const apply = () => {
    setSent(true)
    callApi('v1/transaction', { operations }).then(close, setError)
  }
  return (
    <dialog ref={dialog} onClose={done} aria-labelledby="review">
      <h2 id="review">{title}</h2>
      {error ? (
        <p class="notice bad" role="alert">
          {error.message}
        </p>
      ) : preview ? (
        <Effect {...preview} />
      ) : (
        <p>Checking active connections…</p>
      )}
      <div class="fields end">
        <button type="button" onClick={close}>
          Cancel
        </button>
        <button type="button" class="primary" disabled={!preview || isSent} onClick={apply}>
          Apply
        </button>
      </div>
    </dialog>
  )
}

function Effect({ lost, checked, isPartial }: Preview) {
  return (
    <>
      <p class={`notice ${lost.length > 0 ? 'bad' : 'good'}`} role="status">
        This change blocks {lost.length || 'none'} of {counted(checked, 'recent connection')}.
        {isPartial &&
          ' The list may be incomplete: a host has too many connections or has not reported.'}
      </p>
      {lost.length > 0 && (
        <Table
          name="Blocked connections"
          rows={lost}
          empty=""
          columns={{
            From: (one) => one.from,
            To: (one) => one.to,
            Port: (one) => `${one.protocol} ${one.port}`,
            Reason: (one) => one.cause,
          }}
        />
      )}
    </>
  )
}
