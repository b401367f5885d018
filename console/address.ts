/** What is shown stands in the address, `#/PAGE?KEY=VALUE`, so that a link shows the same to others. */
import { useLayoutEffect, useState } from 'preact/hooks'

export type Query = Readonly<Record<string, string | undefined>>

export interface Address {
  readonly page: string
  readonly query: Query
}

function read(): Address {
  const [, page = '', search] = /^#\/([^?]*)\??(.*)/.exec(location.hash) ?? []
  return { page, query: Object.fromEntries(new URLSearchParams(search)) }
}

/** The link to a page; the time range and the pause go along. */
export function linkTo(page: string, query: Query = {}): string {
  const { range, paused } = read().query
  const pairs = Object.entries({ range, paused, ...query }).flatMap(([key, value]) =>
    value ? [[key, value]] : [],
  )
  return `#/${page}${pairs.length === 0 ? '' : `?${new URLSearchParams(pairs)}`}`
}

/** Changes some of the present page's state, without a step in the browser's history. */
export function change(query: Query): void {
  const now = read()
  history.replaceState(null, '', linkTo(now.page, { ...now.query, ...query }))
  dispatchEvent(new Event('hashchange'))
}

export function useAddress(): Address {
  const [address, setAddress] = useState(read)
  useLayoutEffect(() => {
    const follow = () => setAddress(read())
    addEventListener('hashchange', follow)
    return () => removeEventListener('hashchange', follow)
  }, [])
  return address
}
