/** The console's API client. */
import { useEffect, useRef, useState } from 'preact/hooks'
import type { ConsoleView } from '../api/console-view.ts'
import type { Query } from './address.ts'

const limits = { pollMs: 500, responseMs: 20_000 } as const
const tokenKey = 'midonet-token'

/** A console view with all of its parts. */
export type View = Required<ConsoleView>

/** The properties of every page. */
export interface PageProps {
  readonly view: View
  readonly query: Query
  /** Set while the agent does not respond, so that the view is from before that. */
  readonly isStale?: boolean
}

/** An error response from the agent, or a failed request. */
export class AgentError extends Error {
  override readonly name = 'AgentError'
  readonly code: string

  constructor(code: string, message: string) {
    super(message)
    this.code = code
  }
}

/** Stores the API token. An empty token signs out. */
export function storeToken(token: string): void {
  localStorage.setItem(tokenKey, token)
}

/** Returns true if a token is stored. */
export function hasToken(): boolean {
  return Boolean(localStorage.getItem(tokenKey))
}

/** Sends a GET request, or a POST request if there is a body. @throws AgentError */
export async function callApi<T>(path: string, body?: object): Promise<T> {
  const token = localStorage.getItem(tokenKey)
  const response = await fetch(path, {
    ...(body && { method: 'POST', body: JSON.stringify(body) }),
    headers: token ? { authorization: `Bearer ${token}` } : {},
    signal: AbortSignal.timeout(limits.responseMs),
  }).catch(() => {
    throw new AgentError('UNREACHABLE', `The agent is not responding.${reconnectText()}`)
  })
  const result = await response.json()
  if (response.ok) return result
  throw new AgentError(result.code, result.message)
}

/** The port of `midonet console` ends with its agent, and an SSH tunnel needs the same one again. */
function reconnectText(): string {
  if (location.protocol !== 'http:') return ''
  return ` If it was restarted, run midonet console --port ${location.port || 80} and open the URL that it prints.`
}

/** Polls the cluster's state. The last state remains while the page is paused, hidden or disconnected. */
export function useView(isPaused: boolean): { view?: View; error?: AgentError } {
  const [state, setState] = useState<ReturnType<typeof useView>>({})
  const last = useRef<View>(undefined)
  useEffect(() => {
    let isOver = false
    const refresh = async () => {
      const known = [last.current?.stamp, last.current?.trafficStamp]
      const body = await callApi<ConsoleView>(`console/view?known=${known}`)
      const topology = body.topology ?? last.current?.topology
      const traffic = body.traffic ?? last.current?.traffic
      if (isOver || topology === undefined || traffic === undefined) return
      last.current = { ...body, topology, traffic }
      setState({ view: last.current })
    }
    const poll = async () => {
      if (isOver) return
      if (last.current === undefined || !(isPaused || document.hidden))
        await refresh().catch((error) => setState((before) => ({ ...before, error })))
      setTimeout(poll, limits.pollMs)
    }
    void poll()
    return () => {
      isOver = true
    }
  }, [isPaused])
  return state
}
