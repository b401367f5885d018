/** The review dialog, which shows the effect of a change on recent connections before it is applied. */
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import type { ChangedConnection, Preview, TopologyView } from '../api/console-view.ts'
import { callApi } from './agent.ts'
import { NameLink } from './links.tsx'
import { counted, Table } from './parts.tsx'

/** Proposes a change, given as a title and the operations of a transaction. */
export type Propose = (title: string, ...operations: readonly object[]) => void

interface Proposal {
  readonly title: string
  readonly operations: readonly object[]
}

/** Returns the function that proposes a change, and the dialog to render. */
export function useReview(topology: TopologyView) {
  const [proposal, setProposal] = useState<Proposal>()
  const propose: Propose = (title, ...operations) => setProposal({ title, operations })
  return [
    propose,
    proposal && (
      <Review key="review" {...proposal} topology={topology} done={() => setProposal(undefined)} />
    ),
  ] as const
}

function Review({
  title,
  operations,
  topology,
  done,
}: Proposal & { topology: TopologyView; done: () => void }) {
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
        <Effect preview={preview} topology={topology} />
      ) : (
        <p>Checking recent connections…</p>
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

function Effect({ preview, topology }: { preview: Preview; topology: TopologyView }) {
  const { rules, lost, gained, checked, isPartial } = preview
  const table = (name: string, reason: string, rows: readonly ChangedConnection[]) =>
    rows.length > 0 && (
      <Table
        name={name}
        rows={rows}
        empty=""
        columns={{
          From: ({ from }) => <NameLink name={from} topology={topology} />,
          To: ({ to }) => <NameLink name={to} topology={topology} />,
          Port: ({ protocol, port }) => `${protocol} ${port}`,
          [reason]: ({ cause }) => cause,
        }}
      />
    )
  return (
    <>
      {rules.map(({ text, isOpen }, at) => (
        <p key={at} class={`notice ${isOpen ? 'warning' : ''}`}>
          New rule: <strong>{text}</strong>
          {isOpen && '. It opens all ports for all addresses.'}
        </p>
      ))}
      <p class={`notice ${lost.length > 0 ? 'bad' : checked > 0 ? 'good' : ''}`} role="status">
        {checked === 0
          ? 'There are no recent connections that this change could block.'
          : `This change blocks ${lost.length || 'none'} of ${counted(checked, 'recent connection')}.`}
        {isPartial && ' Not all connections could be checked.'}
      </p>
      {table('Blocked connections', 'Reason', lost)}
      {gained.length > 0 && (
        <p class="notice warning">It allows {counted(gained.length, 'denied connection')}.</p>
      )}
      {table('Allowed connections', 'Denied until now', gained)}
    </>
  )
}
