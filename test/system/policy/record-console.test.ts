/** The record of traffic in the console: shared addresses, exited services, fixed denials, and an agent that is down. */
import test, { type ExecutionContext } from 'ava'
import type { Browser, Page } from 'playwright-core'
import { freePort } from '../../driver/free-port.ts'
import { fixture } from '../../fixture.ts'
import { forwardPort, openBrowser } from '../../lab/console/browser.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns } from '../../lab/docker/policy.ts'
import { Engine } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const [alpha, zeta, mail] = ['cdn.alpha.com', 'api.zeta.io', 'smtp.mailgun.org']
const upstream = new MockUpstream({ [alpha]: ['44.1.0.1'], [zeta]: ['44.1.0.1'] })
let engine: Engine
let browser: Browser
let page: Page
let url: URL

test.after.always(async () => {
  upstream.close()
  // An open page polls through the forwarded port, which needs the machine.
  await browser?.close()
  await engine?.close()
})

/** Starts the container `shop-SERVICE-1` as Compose would. */
function run(service: string, label: string): Promise<string> {
  const compose = ['project=shop', `service=${service}`, 'config-hash=1']
  const labels = [`org.midonet.${label}`, ...compose.map((one) => `com.docker.compose.${one}`)]
  const options = ['--network-alias', service, ...labels.flatMap((one) => ['--label', one])]
  return engine.sleeper(`shop-${service}-1`, 'shop', ...options, ...proxyDns)
}

const connect = (service: string, host: string, port: number) =>
  engine.exec(`shop-${service}-1`, 'nc', '-w', '1', host, String(port))

async function openConsole(port: string): Promise<URL> {
  return new URL((await engine.midonet('console', '--no-open', '--port', port)).stdout)
}

const start = fixture(async () => {
  engine = await Engine.start([], {}, (engine) => setResolvers(engine, '127.0.0.53'))
  await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  await engine.outside('ip', 'address', 'add', '44.1.0.1/32', 'dev', 'lo')
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'shop')
  await run('db', 'ingress=web:80')
  await run('web', `egress=db ${alpha}:80 ${zeta}:80`)
  for (const host of [alpha, zeta, 'db']) await connect('web', host, 80)
  await connect('web', 'db', 81)
  url = await openConsole(String(await freePort()))
  await forwardPort(engine.pid, Number(url.port))
  browser = await openBrowser()
  page = await (await browser.newContext({ viewport: { width: 1280, height: 800 } })).newPage()
  await page.goto(url.href)
  await page.getByRole('navigation').waitFor()
})

async function open(address: string): Promise<void> {
  await start()
  await page.goto(`${url.origin}/#/${address}`)
}

const shows = (t: ExecutionContext, pattern: RegExp, where = 'main') =>
  eventually(t, () => page.locator(where).first().innerText(), pattern, 60_000)
const boxes = async () => (await page.locator('svg .node .name').allTextContents()).sort()

async function picture(name: string): Promise<void> {
  if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${name}.png` })
}

test.serial(
  'each domain of a shared address has a box, and a filter selects its own',
  async (t) => {
    await open('map')
    await eventually(t, boxes, (all) => all.includes('alpha.com') && all.includes('zeta.io'))
    await open('map?filter=alpha')
    await eventually(t, boxes, ['alpha.com', 'web', '▾ shop'])
  },
)

test.serial('an exited service keeps its denials, and a fixed one is not red', async (t) => {
  await start()
  await run('mailer', 'egress=none')
  await connect('mailer', mail, 587)
  await engine.mustDocker('rm', '-f', 'shop-mailer-1')
  await open('map?filter=mailer')
  await eventually(t, boxes, ['mailer', 'mailgun.org', '▾ shop'])
  await shows(t, /✕ 1 denied/, '.map')
  t.is(await page.locator('.map path.bad[marker-end]').count(), 1)
  await run('mailer', `egress=${mail}:587`)
  await shows(t, /fixed/, '.legend')
  t.notRegex(await page.locator('.map').innerText(), /✕/)
  t.is(await page.locator('.map path.bad[marker-end]').count(), 0)
  await open('map?selected=shop/mailer')
  await shows(t, /shop \/ mailer.*fixed: the lists allow it now/s, '.details')
  t.notRegex(await page.locator('.details').innerText(), /Show the lines/)
  await picture('record-map')
  await open('flows?filter=mailer')
  await shows(t, /smtp\.mailgun\.org\s+lookup\s+dns\s+✓ fixed/)
  await open('flows?filter=mailer&verdict=denied')
  await shows(t, /There was no denied traffic/)
  await open('overview')
  await shows(t, /\b1\s+Denied in the last hour/)
})

test.serial('a tile names each client once', async (t) => {
  await open('map')
  await page.setViewportSize({ width: 300, height: 700 })
  t.teardown(() => page.setViewportSize({ width: 1280, height: 800 }))
  await shows(t, /db\s+✕ 81\s+80\s+from ✕ web\n/, '.tiles')
  t.regex(await page.locator('.tiles').first().innerText(), /alpha\.com\s+80\s+from shop\/web/)
  await picture('record-phone')
})

test.serial('a page whose agent is down says so, and a new URL leads back to it', async (t) => {
  await open('overview')
  await shows(t, /No problems/)
  await engine.stopAgent('KILL')
  await shows(t, new RegExp(`midonet console --port ${url.port} .*Shown as of`), '[role=alert]')
  t.notRegex(await page.locator('main').innerText(), /No problems|1 of 1/)
  await picture('record-stale')
  await open('flows?filter=web')
  await page.setViewportSize({ width: 390, height: 400 })
  await page.evaluate('scrollTo(0, 300)')
  const { y = -1, height = 0 } = (await page.getByRole('alert').boundingBox()) ?? {}
  t.true(y >= 0 && y + height <= 400, 'the notice stays in view')
  await engine.startAgent()
  const context = page.context()
  page = await context.newPage()
  await page.goto((await openConsole(url.port)).href)
  await shows(t, /The agent on host \S+ was down from \d\d:\d\d:\d\d to .*shop-web-1/s)
  t.is(new URL(page.url()).hash, '#/flows?filter=web')
  await picture('record-flows')
})
