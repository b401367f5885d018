/** The console: the frame around its pages. */
import { render } from 'preact'
import { useEffect } from 'preact/hooks'
import { change, linkTo, useAddress } from './address.ts'
import { keepToken, useView } from './agent.ts'
import { Balancers } from './page/balancers.tsx'
import { Groups } from './page/groups.tsx'
import { Hosts } from './page/hosts.tsx'
import { NetworkMap } from './page/map.tsx'
import { Networks } from './page/networks.tsx'
import { Overview } from './page/overview.tsx'
import { Refused } from './page/refused.tsx'
import { Why } from './page/why.tsx'
import { Form } from './parts.tsx'

const pages = Object.entries({
  Overview,
  Why,
  Refused,
  Networks,
  Map: NetworkMap,
  Hosts,
  Groups,
  Balancers,
})

function App() {
  const { page, query } = useAddress()
  const isPaused = query.paused !== undefined
  const { view, error } = useView(isPaused)
  const [title, Page] = pages.find(([name]) => name.toLowerCase() === page) ?? [
    'Overview',
    Overview,
  ]
  useEffect(() => {
    document.title = `${title} · MidoNet`
  }, [title])
  if (error?.code === 'UNAUTHORIZED')
    return <SignIn isWrong={error.message.includes('not known')} />
  return (
    <>
      <header>
        <strong>MidoNet</strong>
        <nav>
          {pages.map(([name]) => (
            <a key={name} href={linkTo(name.toLowerCase())} aria-current={name === title && 'page'}>
              {name}
            </a>
          ))}
        </nav>
        <button type="button" onClick={() => change({ paused: isPaused ? '' : 'true' })}>
          {isPaused ? 'Resume' : 'Pause'}
        </button>
        <button type="button" onClick={() => signIn('')}>
          Sign out
        </button>
      </header>
      <main>
        {error && (
          <p class="notice bad" role="alert">
            {error.message}
          </p>
        )}
        {view && (isPaused || error) && (
          <p class="notice">Shown as of {new Date(view.now).toLocaleTimeString()}.</p>
        )}
        {view ? <Page view={view} query={query} /> : <p class="empty">Asking the agent…</p>}
      </main>
    </>
  )
}

function signIn(token: string): void {
  keepToken(token)
  location.reload()
}

function SignIn({ isWrong }: { isWrong: boolean }) {
  return (
    <main class="narrow">
      <h1>Sign in to MidoNet</h1>
      <p>
        Open the address that <code>midonet console</code> prints on the host, or give a token of
        the API.
      </p>
      {isWrong && (
        <p class="notice bad" role="alert">
          The agent does not know that token.
        </p>
      )}
      <Form name="Sign in" submit={(fields) => signIn(fields('token'))}>
        <label class="wide">
          Token
          <input name="token" type="password" pattern="[ -~]+" required />
        </label>
      </Form>
    </main>
  )
}

/** It must not stay in the address, which people share. */
function takeToken(): void {
  const token = /^#token=([\w-]+)$/.exec(location.hash)?.[1]
  if (token === undefined) return
  keepToken(token)
  history.replaceState(null, '', '#/overview')
}

takeToken()
addEventListener('hashchange', takeToken)
render(<App />, document.getElementById('app') ?? document.body)
