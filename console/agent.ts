/** The console's API client. */
import { useEffect, useState } from 'preact/hooks'
import type { ConsoleView } from '../api/console-view.ts'
import type { Query } from './address.ts'

const limits = {
  pollMs: 500,
  /** A view that has not been renewed for this long is shown as outdated. */
  lateMs: 5_000,
  responseMs: 20_000,
} as const
const tokenKey = 'midonet-token'
const savedEvent = 'midonet-saved'

/** A console view with all of its parts. */
export type View = Required<ConsoleView>

/** The properties of every page. */
export interface PageProps {
  readonly view: View
  readonly query: Query
  /** Set while the view is not renewed, because the agent does not respond or the user has paused it. */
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

/** Stores the token of a URL, unless it is outdated and would replace one that all tabs use. */
export async function offerToken(token: string): Promise<void> {
  const isRejected = ({ code }: AgentError) => code === 'UNAUTHORIZED'
  const isOutdated =
    hasToken() && (await callApi('console/view', undefined, token).then(() => false, isRejected))
  if (!isOutdated) storeToken(token)
}

/** Forgets the token, and revokes that of `midonet console`. The tokens of the TLS API belong to their file. */
export async function signOut(): Promise<void> {
  // Without an agent, the token has ended already.
  if (location.protocol === 'http:') await callApi('console/sign-out', {}).catch(() => {})
  storeToken('')
}

/** Calls `handle` when another tab signs out. */
export function onSignOut(handle: () => void): void {
  addEventListener('storage', () => hasToken() || handle())
}

/** Returns true if a token is stored. */
export function hasToken(): boolean {
  return Boolean(localStorage.getItem(tokenKey))
}

/** Sends a GET request, or a POST request if there is a body. @throws AgentError */
export async function callApi<T>(
  path: string,
  body?: object,
  token = localStorage.getItem(tokenKey),
): Promise<T> {
  const unreachable = () => {
    throw new AgentError('UNREACHABLE', `The agent is not responding.${reconnectText()}`)
  }
  const response = await fetch(path, {
    ...(body && { method: 'POST', body: JSON.stringify(body) }),
    headers: token ? { authorization: `Bearer ${token}` } : {},
    signal: AbortSignal.timeout(limits.responseMs),
  }).catch(unreachable)
  const result = await response.json().catch(unreachable)
  if (response.ok) return result
  throw new AgentError(result.code, result.message)
}

/** The port of `midonet console` ends with its agent, and an SSH tunnel needs the same one again. */
function reconnectText(): string {
  if (location.protocol !== 'http:') return ''
  return ` If it was restarted, run midonet console --port ${location.port || 80} and open the URL that it prints.`
}

/** The latest complete view, whose parts the agent need not send again. */
let known: View | undefined

/** Returns the current view. @throws AgentError */
export async function fetchView(): Promise<View> {
  const base = known
  const body = await callApi<ConsoleView>(`console/view?known=${[base?.stamp, base?.trafficStamp]}`)
  const { topology = base?.topology, traffic = base?.traffic } = body
  if (!topology || !traffic) throw new AgentError('INTERNAL', 'The response is incomplete.')
  known = { ...body, topology, traffic }
  return known
}

/** Makes a paused page show the user's own change. */
export function announceSave(): void {
  dispatchEvent(new Event(savedEvent))
}

/** Polls the cluster's state. The last state remains while the page is paused, hidden or disconnected. */
export function useView(isPaused: boolean): { view?: View; error?: AgentError; isLate?: true } {
  const [state, setState] = useState<ReturnType<typeof useView>>({})
  useEffect(() => {
    let isOver = false
    let late: ReturnType<typeof setTimeout> | undefined
    const expectRenewal = () => {
      clearTimeout(late)
      if (isPaused) return
      late = setTimeout(() => setState((before) => ({ ...before, isLate: true })), limits.lateMs)
    }
    const refresh = async () => {
      try {
        const view = await fetchView()
        if (isOver) return
        setState({ view })
        expectRenewal()
      } catch (error) {
        if (!(error instanceof AgentError)) throw error
        setState((before) => ({ ...before, error }))
      }
    }
    const poll = async () => {
      if (isOver) return
      if (known === undefined || !(isPaused || document.hidden)) await refresh()
      setTimeout(poll, limits.pollMs)
    }
    expectRenewal()
    void poll()
    addEventListener(savedEvent, refresh)
    return () => {
      isOver = true
      clearTimeout(late)
      removeEventListener(savedEvent, refresh)
    }
  }, [isPaused])
  return state
}
