/** Talks to the agent that has served the page. */
import { useEffect, useRef, useState } from 'preact/hooks'
import type { ConsoleView, TopologyView } from '../api/console-view.ts'
import type { Query } from './address.ts'

const limits = { pollMs: 500, answerMs: 20_000 } as const
const tokenKey = 'midonet-token'

export type View = ConsoleView & { readonly topology: TopologyView }

/** What each page gets. */
export interface PageProps {
  readonly view: View
  readonly query: Query
}

/** The agent has refused, in its own words, or is not there. */
export class AgentError extends Error {
  override readonly name = 'AgentError'
  readonly code: string

  constructor(code: string, message: string) {
    super(message)
    this.code = code
  }
}

/** Empty signs out. */
export function keepToken(token: string): void {
  localStorage.setItem(tokenKey, token)
}

/** GET, or with a body POST. @throws AgentError */
export async function ask<T>(path: string, body?: object): Promise<T> {
  const token = localStorage.getItem(tokenKey)
  const response = await fetch(path, {
    ...(body && { method: 'POST', body: JSON.stringify(body) }),
    headers: token ? { authorization: `Bearer ${token}` } : {},
    signal: AbortSignal.timeout(limits.answerMs),
  }).catch(() => {
    throw new AgentError(
      'UNREACHABLE',
      'The agent does not answer. If it was restarted, run midonet console again.',
    )
  })
  const answer = await response.json()
  if (response.ok) return answer
  throw new AgentError(answer.code, answer.message)
}

/** The cluster as it is; the last that was seen while the page is paused, hidden or without its agent. */
export function useView(isPaused: boolean): { view?: View; error?: AgentError } {
  const [state, setState] = useState<ReturnType<typeof useView>>({})
  const last = useRef<View>(undefined)
  useEffect(() => {
    let isOver = false
    const look = async () => {
      const answer = await ask<ConsoleView>(`console/view?known=${last.current?.stamp}`)
      const topology = answer.topology ?? last.current?.topology
      if (isOver || topology === undefined) return
      last.current = { ...answer, topology }
      setState({ view: last.current })
    }
    const poll = async () => {
      if (isOver) return
      if (last.current === undefined || !(isPaused || document.hidden))
        await look().catch((error) => setState((before) => ({ ...before, error })))
      setTimeout(poll, limits.pollMs)
    }
    void poll()
    return () => {
      isOver = true
    }
  }, [isPaused])
  return state
}
