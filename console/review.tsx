/**
 * The review dialog, which shows the effect of a change before it is applied. It is above the pages, so that the
 * outcome of a save appears even if the user has closed the dialog or left the page.
 */
import { type ComponentChildren, createContext } from 'preact'
import { useContext, useLayoutEffect, useRef, useState } from 'preact/hooks'
import type { ChangedConnection } from '../api/console-view.ts'
import { serviceText } from '../api/inspect-text.ts'
import { announceSave, type View } from './agent.ts'
import { applyChange, type Plan, type Previewed, previewPlan } from './change.ts'
import { NameLink } from './links.tsx'
import { counted, Table, usePages } from './parts.tsx'

/** Proposes a change. It resolves once the change is saved, and never otherwise. @throws InputError */
export type Propose = (title: string, plan: Plan) => Promise<void>

interface Proposal {
  readonly key: string
  readonly title: string
  readonly plan: Plan
  readonly onSaved: () => void
}

interface State {
  readonly phase: 'checking' | 'shown' | 'saving' | 'saved' | 'failed'
  readonly previewed?: Previewed
  /** Why the change was not saved. */
  readonly problem?: string | undefined
}

const problems = {
  'objects-changed':
    'Not saved: another tab or command has changed these objects. Review the new preview.',
  'blocks-more': 'Not saved: the change now blocks more connections. Review the new preview.',
  unknown:
    'The agent has not confirmed the change, so it may or may not be saved. Check this page before you repeat it.',
} as const

const Proposing = createContext<(proposal: Proposal) => void>(() => {})

/** Returns the function that proposes a change, or undefined if the token allows none. */
export function usePropose({ topology, isReadOnly }: View): Propose | undefined {
  const open = useContext(Proposing)
  if (isReadOnly) return undefined
  return (title, plan) => {
    // The form shows what is wrong with its fields.
    plan(topology)
    return new Promise((onSaved) => open({ key: crypto.randomUUID(), title, plan, onSaved }))
  }
}

/** Renders the dialogs and the outcomes of the changes that its children propose. */
export function Review({ children }: { children: ComponentChildren }) {
  const [proposals, setProposals] = useState<readonly Proposal[]>([])
  const end = (ended: Proposal) => setProposals((all) => all.filter((one) => one !== ended))
  return (
    <Proposing.Provider value={(proposal) => setProposals((all) => [...all, proposal])}>
      {children}
      <aside class="outcomes" aria-label="Changes" aria-live="polite">
        {proposals.map((proposal, at) => (
          <Change
            key={proposal.key}
            proposal={proposal}
            isLatest={at === proposals.length - 1}
            end={() => end(proposal)}
          />
        ))}
      </aside>
    </Proposing.Provider>
  )
}

interface ChangeProps {
  readonly proposal: Proposal
  readonly isLatest: boolean
  readonly end: () => void
}

/** Previews a proposal at once, and again after the agent has refused it. */
function useChange({ plan, onSaved }: Proposal) {
  const [state, setState] = useState<State>({ phase: 'checking' })
  const fail = (problem: string) => setState({ phase: 'failed', problem })
  const check = (problem?: string) => {
    setState({ phase: 'checking', problem })
    previewPlan(plan).then(
      (previewed) => setState({ phase: 'shown', previewed, problem }),
      ({ message }) => fail(refusal(message)),
    )
  }
  const apply = (previewed: Previewed) => {
    setState({ phase: 'saving', previewed })
    const settle = (result: Awaited<ReturnType<typeof applyChange>>) => {
      announceSave()
      if (result === 'unknown') return fail(problems.unknown)
      if (result !== 'applied') return check(problems[result])
      setState({ phase: 'saved' })
      onSaved()
    }
    applyChange(previewed).then(settle, ({ message }) => fail(refusal(message)))
  }
  useLayoutEffect(check, [])
  return { ...state, apply }
}

function Change({ proposal, isLatest, end }: ChangeProps) {
  const { key, title } = proposal
  const dialog = useRef<HTMLDialogElement>(null)
  const { phase, previewed, problem, apply } = useChange(proposal)
  useLayoutEffect(() => {
    if (phase === 'saved' && !isLatest) end()
    if (phase !== 'saving' && dialog.current?.open === false) dialog.current.showModal()
  }, [phase, isLatest])
  if (phase === 'saved')
    return (
      <p class="notice row">
        <span>Saved: {title}</span>
        <button type="button" onClick={end}>
          Dismiss
        </button>
      </p>
    )
  // Escape also closes the dialog during a save, and the dialog may be open again when its event arrives.
  const onClose = () => phase !== 'saving' && !dialog.current?.open && end()
  return (
    <>
      {phase === 'saving' && <p class="notice">Saving: {title}…</p>}
      <dialog ref={dialog} onClose={onClose} aria-labelledby={key}>
        <h2 id={key}>{title}</h2>
        {problem && (
          <p class="notice bad" role="alert">
            {problem}
          </p>
        )}
        {phase === 'checking' && <p>Checking recent connections…</p>}
        {previewed && <Effect {...previewed} />}
        <div class="fields end">
          <button
            type="button"
            disabled={phase === 'saving'}
            onClick={() => dialog.current?.close()}
          >
            {phase === 'failed' ? 'Close' : 'Cancel'}
          </button>
          <button
            type="button"
            class="primary"
            disabled={phase !== 'shown'}
            onClick={() => previewed && apply(previewed)}
          >
            {phase === 'saving' ? 'Saving…' : 'Apply'}
          </button>
        </div>
      </dialog>
    </>
  )
}

function refusal(message: string): string {
  return `Not saved: ${message.replace(/\.?$/, '.')}`
}

function Effect({ preview, topology }: Previewed) {
  const { additions, deletions, lost, gained, checked, unchecked } = preview
  const table = (name: string, reason: string, rows: readonly ChangedConnection[]) =>
    rows.length > 0 && (
      <Table
        name={name}
        rows={rows}
        empty=""
        columns={{
          From: ({ from }) => <NameLink name={from} topology={topology} />,
          To: ({ to }) => <NameLink name={to} topology={topology} />,
          Port: serviceText,
          [reason]: ({ cause }) => cause,
        }}
      />
    )
  const isSafe = checked > 0 && unchecked.length === 0
  const noun = unchecked.length === 0 ? 'recent connection' : 'checked connection'
  return (
    <>
      {additions.map(({ text, isOpen }) => (
        <p key={text} class={`notice ${isOpen ? 'warning' : ''}`}>
          {text}
          {isOpen && <strong> It opens all ports for all addresses.</strong>}
        </p>
      ))}
      <Items title="It deletes:" items={deletions} tone="" />
      <p class={`notice ${lost.length > 0 ? 'bad' : isSafe ? 'good' : ''}`} role="status">
        {checked === 0
          ? `There are no ${noun}s that this change could block.`
          : `This change blocks ${lost.length || 'none'} of ${counted(checked, noun)}.`}
      </p>
      {table('Blocked connections', 'Reason', lost)}
      <Items title="Not checked:" items={unchecked} tone="warning" />
      {gained.length > 0 && (
        <p class="notice warning">It allows {counted(gained.length, 'denied connection')}.</p>
      )}
      {table('Allowed connections', 'Denied until now', gained)}
    </>
  )
}

function Items({ title, items, tone }: { title: string; items: readonly string[]; tone: string }) {
  const [shown, more] = usePages(items, 'item', 10)
  if (items.length === 0) return null
  return (
    <div class={`notice ${tone}`}>
      {title}
      <ul>
        {shown.map((item, at) => (
          <li key={at}>{item}</li>
        ))}
      </ul>
      {more}
    </div>
  )
}
