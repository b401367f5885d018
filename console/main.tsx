/** The console's entry point: navigation, sign-in and the current page. */
import { render } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { change, linkTo, useAddress } from './address.ts'
import { hasToken, offerToken, onSignOut, signOut, storeToken, useView } from './agent.ts'
import { startLayouts } from './map/layout.ts'
import { Balancers } from './page/balancers.tsx'
import { Container } from './page/container.tsx'
import { Flows } from './page/flows.tsx'
import { Groups } from './page/groups.tsx'
import { Hosts } from './page/hosts.tsx'
import { NetworkMap } from './page/map.tsx'
import { Networks } from './page/networks.tsx'
import { Overview } from './page/overview.tsx'
import { Policies } from './page/policies.tsx'
import { Why } from './page/why.tsx'
import { Form } from './parts.tsx'
import { Review } from './review.tsx'

/** The URL name, the title and the component of each page. */
const pages = [
  ['overview', 'Overview', Overview],
  ['map', 'Map', NetworkMap],
  ['flows', 'Flows', Flows],
  ['policies', 'Policies', Policies],
  ['why', 'Trace', Why],
  ['networks', 'Networks', Networks],
  ['hosts', 'Hosts', Hosts],
  ['groups', 'Groups', Groups],
  ['balancers', 'Balancers', Balancers],
] as const

/** The key of the address to which the URL of a new token leads. */
const resumeKey = 'midonet-resume'

function App() {
  const { page, query } = useAddress()
  const isPaused = query.paused !== undefined
  const { view, error, isLate } = useView(isPaused)
  const [, section, SectionPage] = pages.find(([id]) => id === page) ?? pages[0]
  const [title, Page] = page === 'container' ? [query.name, Container] : [section, SectionPage]
  const [hasMenu, setMenu] = useState(false)
  useEffect(() => {
    setMenu(false)
    if (Page === NetworkMap) startLayouts()
    document.title = `${title} · MidoNet`
    scrollTo(0, 0)
  }, [title])
  useEffect(() => {
    if (error !== undefined && page !== '') localStorage.setItem(resumeKey, linkTo(page, query))
    else if (view !== undefined) localStorage.removeItem(resumeKey)
  }, [error?.code, view === undefined, page, query])
  if (error?.code === 'UNAUTHORIZED') return <SignIn isWrong={hasToken()} />
  const reason = error?.message ?? (isPaused ? 'Paused.' : isLate && 'Waiting for the agent.')
  return (
    <>
      <header>
        <strong>MidoNet</strong>
        <button
          type="button"
          class="toggle"
          aria-expanded={hasMenu}
          onClick={() => setMenu(!hasMenu)}
        >
          Menu
        </button>
        <nav>
          {pages.map(([id, name, Target]) => (
            <a key={id} href={linkTo(id)} aria-current={Page === Target && 'page'}>
              {name}
            </a>
          ))}
        </nav>
        <button type="button" onClick={() => change({ paused: isPaused ? '' : 'true' })}>
          {isPaused ? 'Resume' : 'Pause'}
        </button>
        <button type="button" onClick={() => signOut().then(reload)}>
          Sign out
        </button>
      </header>
      <main class={`${Page === NetworkMap ? 'full' : ''} ${reason ? 'stale' : ''}`}>
        {reason && (
          <p class={`notice outage ${error ? 'bad' : 'warning'}`} role="alert">
            {reason} {view && `Shown as of ${new Date(view.now).toLocaleTimeString()}.`}
          </p>
        )}
        {view ? (
          <Page view={view} query={query} isStale={Boolean(reason)} />
        ) : (
          <p class="empty">Loading…</p>
        )}
      </main>
    </>
  )
}

const reload = () => location.reload()

function signIn(token: string): undefined {
  storeToken(token)
  reload()
}

function SignIn({ isWrong }: { isWrong: boolean }) {
  return (
    <main class="narrow">
      <h1>Sign in to MidoNet</h1>
      <p>
        Open the URL that <code>midonet console</code> prints on the host, or enter an API token.
      </p>
      {isWrong && (
        <p class="notice bad" role="alert">
          The token is not valid.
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

/** Moves the token from the URL to local storage, because users share URLs. */
async function takeToken(): Promise<void> {
  const token = /^#token=([\w-]+)$/.exec(location.hash)?.[1]
  if (token === undefined) return
  history.replaceState(null, '', localStorage.getItem(resumeKey) ?? '#/overview')
  await offerToken(token)
}

addEventListener('hashchange', takeToken)
onSignOut(reload)
void takeToken().then(() =>
  render(
    <Review>
      <App />
    </Review>,
    document.getElementById('app') ?? document.body,
  ),
)
