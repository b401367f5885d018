/** The page state, kept in the URL as `#/PAGE?KEY=VALUE` so that links can be shared. */
import { useLayoutEffect, useState } from 'preact/hooks'

/** The query parameters of a page. */
export type Query = Readonly<Record<string, string | undefined>>

/** The current page and its parameters. */
export interface Address {
  readonly page: string
  readonly query: Query
}

function read(): Address {
  const [, page = '', search] = /^#\/([^?]*)\??(.*)/.exec(location.hash) ?? []
  const query = Object.fromEntries(new URLSearchParams(search))
  // Links that were shared from a released version use this name for the denied flows.
  if (page === 'refused') return { page: 'flows', query: { ...query, verdict: 'denied' } }
  return { page, query }
}

/** Returns the link to a page. It preserves the time range and the pause state. */
export function linkTo(page: string, query: Query = {}): string {
  const { range, paused } = read().query
  const pairs = Object.entries({ range, paused, ...query }).flatMap(([key, value]) =>
    value ? [[key, value]] : [],
  )
  return `#/${page}${pairs.length === 0 ? '' : `?${new URLSearchParams(pairs)}`}`
}

/** Changes parameters of the current page without adding a history entry. */
export function change(query: Query): void {
  const now = read()
  history.replaceState(null, '', linkTo(now.page, { ...now.query, ...query }))
  dispatchEvent(new Event('hashchange'))
}

/** Returns the current address and re-renders when it changes. */
export function useAddress(): Address {
  const [address, setAddress] = useState(read)
  useLayoutEffect(() => {
    const follow = () => setAddress(read())
    addEventListener('hashchange', follow)
    return () => removeEventListener('hashchange', follow)
  }, [])
  return address
}
