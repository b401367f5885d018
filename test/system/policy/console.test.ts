/** Network policies in the console. The host's resolver is a mock, and the outside has the address that it returns. */
import test, { type ExecutionContext } from 'ava'
import axe from 'axe-core'
import type { Browser, Page } from 'playwright-core'
import { freePort } from '../../driver/free-port.ts'
import { forwardPort, openBrowser } from '../../lab/console/browser.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { Engine } from '../../lab/engine.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'
import { eventually } from '../../wait.ts'

const upstream = new MockUpstream({ 'api.example.com': ['44.1.0.1'] })
const longName = `${'x'.repeat(60)}.${'y'.repeat(60)}.example.net`
const thrown: string[] = []
let engine: Engine
let browser: Browser
let page: Page
let url: URL

test.before(async (t) => {
  t.timeout(300_000)
  engine = await Engine.start([], {}, (engine) => setResolvers(engine, '127.0.0.53'))
  await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  await engine.outside('ip', 'address', 'add', '44.1.0.1/32', 'dev', 'lo')
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'shop')
  await engine.sleeper(
    'db',
    withPolicy('shop', { ingress: 'app:81', observe: 'true' }),
    ...proxyDns,
  )
  await engine.sleeper('app', withPolicy('shop', { egress: 'db api.example.com:80' }), ...proxyDns)
  await engine.mustDocker('exec', 'db', 'httpd')
  const targets = ['db 80', 'api.example.com 80', 'api.example.com 81', 'secret.example.com 80']
  for (const target of [...targets, `${longName} 80`])
    await engine.exec('app', 'nc', '-w', '1', ...target.split(' '))
  const port = String(await freePort())
  url = new URL((await engine.midonet('console', '--no-open', '--port', port)).stdout)
  await forwardPort(engine.pid, Number(port))
  browser = await openBrowser()
  page = await browser.newPage({ viewport: { width: 1440, height: 900 } })
  page.on('pageerror', ({ message }) => thrown.push(message))
  await page.goto(url.href)
  await page.getByRole('navigation').waitFor()
})

test.after.always(async () => {
  upstream.close()
  // An open page polls through the forwarded port, which needs the machine.
  await browser?.close()
  await engine?.close()
})

const open = (address: string) => page.goto(`${url.origin}/#/${address}`)
const shows = (t: ExecutionContext, pattern: RegExp, where = 'main') =>
  eventually(t, () => page.locator(where).first().innerText(), pattern, 60_000)

test.serial(
  'flows have DNS names and entries, and a denied lookup leads to its trace',
  async (t) => {
    await open('flows?filter=api.example.com')
    await shows(
      t,
      /api.example.com\s+44.1.0.1, by lookup\s+tcp 80\s+allowed\s+by egress entry "api.example.com:80"/,
    )
    await shows(t, /api.example.com\s+44.1.0.1\s+tcp 81\s+✕ denied\s+not in its egress list/)
    await open('flows?filter=secret&verdict=denied')
    await shows(t, /^app\s+10.1.0.3\s+secret.example.com\s+lookup\s+dns\s+✕ denied[^✕]*$/, 'tbody')
    await page.getByRole('main').getByRole('link', { name: 'Trace' }).click()
    await shows(t, /app cannot reach secret.example.com: not in its egress list/)
    await open('why?from=app&to=db:80')
    await shows(
      t,
      /Allowed by egress entry "db".\s+Without observe mode, the connection would be denied/,
    )
  },
)

test.serial('a container shows its lists and its mode, and is found by an entry', async (t) => {
  await open('networks?filter=app:81')
  await shows(t, /1 container\n.*\sdb\s.*ingress \(observe mode\)/s)
  await page.getByRole('link', { name: 'db' }).click()
  await shows(
    t,
    /Network policy\s+ingress \(observe mode\).*accept from app:81\s+ingress list.*not enforced/s,
  )
})

test.serial('a preview checks the connections that a DNS entry allows', async (t) => {
  const [{ id } = {}] = await engine.objects('router')
  const drop = { chain: 'c', position: 1, action: { kind: 'drop' } }
  const operations = [
    { op: 'create', kind: 'chain', value: { id: 'c' } },
    { op: 'create', kind: 'rule', value: { ...drop, condition: { dst: { is: '44.1.0.0/16' } } } },
    { op: 'patch', kind: 'router', id, value: { inboundChain: 'c' } },
  ]
  t.like(await engine.post('/console/preview', { operations }), {
    unchecked: [],
    lost: [{ from: 'app', to: 'api.example.com', port: 80 }],
  })
})

test.serial('the map has a box for each domain', async (t) => {
  await open('map?filter=example.com')
  const boxes = async () => (await page.locator('svg .name').allTextContents()).sort()
  await eventually(t, boxes, ['app', 'example.com'])
})

test.serial(
  'the policy page has the use of each entry, and writes the line that allows a denial',
  async (t) => {
    await open('policies?filter=example.com')
    await shows(
      t,
      /app → api.example.com, tcp 81\s+✕ denied.*api.example.com:80 \(used \d+ \w+ ago\)/s,
    )
    await shows(
      t,
      /egress: "db api.example.com:80 api.example.com:81 secret.example.com:443 x+\./,
      'pre',
    )
    await page.getByRole('checkbox', { name: 'secret.example.com' }).uncheck()
    await page.getByRole('checkbox', { name: longName }).uncheck()
    await shows(t, /org.midonet.egress: "db api.example.com:80 api.example.com:81"$/m, 'pre')
    await open('policies')
    await shows(t, /Observed applications\s+Network shop.*org.midonet.ingress: app:81 app:80/s)
  },
)

test.serial('the policy page has the denials of both lists and of a TLS server name', async (t) => {
  await engine.sleeper('vault', withPolicy('shop', { ingress: 'none' }))
  await engine.sleeper('front', withPolicy('shop', { egress: 'api.example.com:443' }), ...proxyDns)
  const outside = new TlsSites(['api.example.com'])
  t.teardown(() => outside.close())
  await outside.listen(await engine.namespaceOf('outside'), '44.1.0.1')
  await engine.exec('front', 'nc', '-w', '1', 'vault', '8200')
  await engine.exec('front', 'nslookup', '-type=a', 'api.example.com')
  const hello = 'timeout 10 openssl s_client -connect 44.1.0.1:443 -servername other.example.net'
  await engine.run('nsenter', '-t', await engine.pidOf('front'), '-n', ...hello.split(' '))
  await open('policies?filter=front')
  await shows(
    t,
    /denied by both lists.*egress: "api.example.com:443 other.example.net:443 vault:8200"/s,
  )
  await shows(t, /needs the lines of front.*vault:\s+labels:\s+org.midonet.ingress: "front:8200"/s)
  await engine.exec('front', 'timeout', '5', 'wget', '-qO-', 'http://api.example.com:443/')
  await shows(
    t,
    /443\/tcp ends the TLS server name check.*egress: "api.example.com:443 api.example.com:443\/tcp /s,
  )
})

test.serial(
  'a lookup uses its entry, a fixed denial goes, and a killed agent leaves a gap',
  async (t) => {
    const mailer = async (egress: string) => {
      await engine.docker('rm', '-f', 'mailer')
      await engine.sleeper('mailer', withPolicy('shop', { egress }), ...proxyDns)
      await engine.exec('mailer', 'nslookup', '-type=a', 'api.example.com')
    }
    await mailer('idle.example.com:25')
    await open('policies?filter=mailer')
    await shows(t, /1 denial\n.*mailer → api.example.com, lookup/s)
    await mailer('idle.example.com:25 api.example.com/icmp')
    await shows(t, /No denials.*mailer\s+egress\s+idle.example.com:25\n/s)
    await engine.stopAgent('KILL')
    await engine.startAgent()
    url = new URL((await engine.midonet('console', '--no-open', '--port', url.port)).stdout)
    await page.goto(url.href)
    await page.reload()
    await open('policies?filter=mailer')
    await shows(t, /has a gap in the last hour.*api.example.com\/icmp \(used /s)
    t.is(await page.getByRole('table', { name: 'Unused entries' }).count(), 0)
  },
)

test.serial('no page shows a generated object, and a long name fits a narrow window', async (t) => {
  await page.evaluate(axe.source)
  const pages = ['overview', 'flows', 'policies', 'networks', 'map', 'map?view=topology', 'groups']
  for (const address of [...pages, 'container?name=app']) {
    await open(address)
    if (/^(map|container)/.test(address)) await page.locator('.map > :first-child').waitFor()
    t.notRegex(await page.locator('main').innerHTML(), /policy:|dns-proxy|midonet-dns/, address)
    for (const width of [390, 820, 1440]) {
      await page.setViewportSize({ width, height: 900 })
      t.is(await page.evaluate('document.documentElement.scrollWidth'), width, address)
    }
    const folder = process.env.PICTURES
    const path = `${folder}/policy-${address.replace(/\W/g, '-')}.png`
    if (folder) await page.screenshot({ path, fullPage: true })
    const violations = 'axe.run().then((all) => all.violations.map((rule) => rule.id))'
    t.deepEqual(await page.evaluate(violations), [], address)
  }
  t.deepEqual(thrown, [])
})
