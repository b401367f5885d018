/** Changes in two tabs of the console, each checked with real connections. */
import anyTest, { type ExecutionContext, type TestFn } from 'ava'
import type { Browser } from 'playwright-core'
import { freePort } from '../../driver/free-port.ts'
import { forwardPort, openBrowser } from '../../lab/console/browser.ts'
import { Tab } from '../../lab/console/tab.ts'
import { Client } from '../../lab/docker/replicas.ts'
import { Engine } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const test = (anyTest as TestFn).serial
const [server, uuid] = ['10.3.0.10', /[\da-f]{8}-[\da-f]{4}-/]
const thrown: string[] = []
let engine: Engine
let browser: Browser
let url: URL
let a: Tab
let b: Tab

const cli = (...commands: string[]) =>
  engine.midonet('cli', ...commands.flatMap((command) => ['-e', command]))
const printUrl = async (port: string) =>
  new URL((await engine.midonet('console', '--no-open', '--port', port)).stdout)
const connects = async (port: number) =>
  (await engine.exec('client', 'nc', '-w', '2', server, `${port}`)).stdout.includes('hello')
const listen = (container: string, port: number, greeting = 'hello') =>
  engine.mustDocker('exec', '-d', container, ...`nc -ll -p ${port} -e echo ${greeting}`.split(' '))
const addRule = (tab: Tab, Ports: string, From = 'anywhere', group = 'web') =>
  tab.submit(`Add an inbound rule to ${group}`, { Ports, From })

async function open(name: string): Promise<void> {
  for (const { page } of [a, b]) {
    await page.unrouteAll()
    await page.goto(`${url.origin}/#/${name}`)
    await page.reload()
  }
}

/** Replaces the inbound rules of the server's group. */
async function accept(...conditions: string[]): Promise<void> {
  const { id } = (await engine.objects('chain')).find(({ name }) => name === 'web') ?? {}
  const rules = (await engine.objects('rule')).filter(({ chain }) => chain === id)
  const operations = rules.map(({ id }) => ({ op: 'delete', kind: 'rule', id }))
  if (rules.length > 0) await engine.post('/v1/transaction', { operations })
  await cli(...conditions.map((condition) => `chain web add rule ${condition} type accept`))
  await open('groups')
}

function isListed(t: ExecutionContext, pattern: RegExp) {
  return eventually(t, async () => (await engine.midonet('flows')).stdout, pattern)
}

anyTest.before(async (t) => {
  t.timeout(300_000)
  engine = await Engine.start()
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet=10.3.0.0/24', 'shop')
  await cli('chain create name web')
  await engine.sleeper(
    'server',
    'shop',
    `--ip=${server}`,
    '--label=org.midonet.security-groups=web',
  )
  await engine.sleeper('client', 'shop')
  for (const port of [80, 81, 82, 83, 84]) await listen('server', port)
  url = await printUrl(String(await freePort()))
  await forwardPort(engine.pid, Number(url.port))
  browser = await openBrowser()
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 } })
  context.on('weberror', (error) => thrown.push(error.error().message))
  a = new Tab(await context.newPage())
  b = new Tab(await context.newPage())
  await a.page.goto(url.href)
  await a.page.getByRole('navigation').waitFor()
})

anyTest.afterEach.always(async (t) => {
  for (const { page } of t.passed ? [] : [a, b]) t.log(await page.locator('body').innerText())
  t.deepEqual(thrown, [])
})

anyTest.after.always(async () => {
  await browser?.close()
  await engine?.close()
})

test('the removal of two equal rules in two tabs does not cut their connection', async (t) => {
  await accept('proto tcp dst-port 80', 'proto tcp dst-port 80-81')
  t.true(await connects(80))
  await a.previews(t, 'Remove accept tcp 80', /inbound rule “accept tcp 80” of web.*none of 1 /s)
  await b.previews(t, 'Remove accept tcp 80-81', /blocks none of 1 /)
  await a.apply()
  await b.press('Apply')
  await b.shows(t, /Not saved: another tab.*blocks 1 of 1 .*client\s+server\s+tcp 80/s, 'dialog')
  await b.picture('review-renewed')
  t.true(await connects(80))
  await b.apply()
  t.false(await connects(80))
})

test('a connection that starts after the preview stops its change', async (t) => {
  await accept('proto tcp dst-port 82')
  await a.previews(t, 'Remove accept tcp 82', /no recent connections/)
  t.true(await connects(82))
  await isListed(t, /tcp 82/)
  await a.press('Apply')
  await a.shows(t, /Not saved: the change now blocks more.*client\s+server\s+tcp 82/s, 'dialog')
  t.true(await connects(82))
})

test('a preview covers ICMP and other IP protocols', async (t) => {
  await accept('proto icmp', 'proto 47')
  t.true(await engine.reaches('client', server))
  const gre = `import socket; socket.socket(2, 3, 47).sendto(bytes(8), ("${server}", 0))`
  await engine.run('nsenter', '-t', await engine.pidOf('client'), '-n', 'python3', '-c', gre)
  await a.previews(t, 'Remove accept protocol 47', /blocks 1 of .*client\s+server\s+protocol 47/s)
  await a.previews(t, 'Remove accept icmp', /blocks 1 of .*client\s+server\s+icmp/s)
  await a.apply()
  t.true(await engine.isBlocked('client', server))
})

test('two tabs and a paused one add rules, and a rule is edited', async (t) => {
  await accept('proto tcp dst-port 80')
  await b.press('Pause')
  await addRule(a, '81')
  await addRule(b, '83')
  await b.shows(t, /New inbound rule of web: accept tcp 83/, 'dialog')
  await a.apply()
  t.is(await a.page.getByLabel('Ports').first().inputValue(), '')
  await b.press('Apply')
  await b.shows(t, /Not saved.*accept tcp 83/s, 'dialog')
  await b.apply()
  await b.shows(t, /Paused.*tcp 80.*tcp 81.*tcp 83/s)
  for (const port of [81, 83]) t.true(await connects(port))

  await isListed(t, /tcp 83/)
  await a.press('Edit accept tcp 83')
  await a.picture('rule-form')
  await a.submit('Change an inbound rule of web', { Ports: '84', From: 'shop' })
  await a.shows(t, /accept tcp 84 from 10.3.0.0\/24, instead of accept tcp 83.*blocks 1/s, 'dialog')
  await a.apply()
  t.deepEqual([await connects(83), await connects(84)], [false, true])
  await addRule(a, '1-65535', '0.0.0.0/0')
  await a.shows(t, /It opens all ports for all addresses/, 'dialog')
})

test('a deletion lists its parts, and keeps a rule that another tab has added', async (t) => {
  await open('groups')
  await a.submit('Create group', { Name: 'tmp' })
  await a.shows(t, /Group tmp denies all inbound traffic, and allows all outbound/, 'dialog')
  t.notRegex(await a.page.locator('dialog').innerText(), /opens all/)
  await a.apply()
  await a.shows(t, /label org.midonet.security-groups=tmp/)
  await a.previews(t, 'Delete', /It deletes:\s+group tmp\s+the outbound rules of group tmp/)
  await addRule(b, '22', 'anywhere', 'tmp')
  await b.apply()
  await a.press('Apply')
  await a.shows(t, /Not saved.*It deletes:.*inbound rule “accept tcp 22” of tmp/s, 'dialog')
  await a.picture('review-deletion')
  await b.shows(t, /accept tcp 22/)
  await a.apply()
  t.false((await engine.objects('chain')).some(({ name }) => name === 'tmp'))
})

test('the outcome of a save appears after Escape, and after a lost response', async (t) => {
  await accept('proto tcp dst-port 80')
  let release = () => {}
  const released = new Promise<void>((resolve) => {
    release = resolve
  })
  await a.page.route('**/console/apply', (route) => released.then(() => route.continue()))
  await addRule(a, '81')
  await a.press('Apply')
  t.true(await a.page.getByRole('button', { name: 'Cancel' }).isDisabled())
  await a.page.keyboard.press('Escape')
  await a.go('Hosts')
  await a.shows(t, /^Saving: Add an inbound rule to web/, '.outcomes')
  await cli('chain web add rule proto udp type accept')
  release()
  await a.shows(t, /Not saved: another tab/, 'dialog:modal')
  t.false(await connects(81))

  await a.page.unrouteAll()
  await a.page.route('**/console/apply', (route) => route.fetch().then(() => route.abort()), {
    times: 1,
  })
  await a.press('Apply')
  await a.shows(t, /^Saved: Add an inbound rule to web/, '.outcomes')
  await a.picture('saved')
  t.true(await connects(81))
  t.is((await engine.midonet('inspect', 'web')).stdout.split('accept tcp 81').length, 2)

  await b.page.route('**/console/apply', (route) => route.abort())
  await b.press('Remove accept tcp 81')
  await b.press('Apply')
  await b.shows(t, /may or may not be saved/, 'dialog')
})

test('a health check takes a silent member out, and errors have names instead of ids', async (t) => {
  await open('balancers')
  for (const name of ['up', 'silent']) await engine.sleeper(name, 'shop')
  await listen('up', 80, 'up .')
  const client = await Client.in(engine, 'client')
  t.teardown(() => client.close())
  await a.submit('Create', { Name: 'site', Address: '203.0.113.7', Port: '80' })
  await a.apply()
  for (const Member of ['up', 'silent']) {
    await a.submit('Add a member to site', { Member, Port: '80' })
    await a.apply()
  }
  await eventually(t, () => client.answers('203.0.113.7'), /failed/)
  const pool = { Name: 'site', Address: '203.0.113.7', Port: '80' }
  for (const [form, fields, problem] of [
    ['Add a member to site', { Member: 'up', Port: '80' }, /up:80 is already in pool site/],
    ['Add a pool to site', { ...pool, Name: 'other' }, /203.0.113.7.*load balancer site/],
    ['Add a pool to site', { ...pool, Port: '81' }, /site.*in use/],
  ] as const) {
    await a.submit(form, fields)
    t.notRegex(await a.shows(t, problem, 'dialog [role=alert]'), uuid)
    await a.press('Close')
  }
  await a.submit('Add a health check to site', { 'Interval (s)': '1', Failures: '1' })
  await a.shows(t, /Not checked:.*Whether the members pass the health check/s, 'dialog')
  await a.apply()
  await a.shows(t, /TCP check every 1 s.*silent failed health check/s)
  await a.picture('health-check')
  await eventually(t, () => client.answers('203.0.113.7'), 'up')
  await a.previews(
    t,
    'Delete',
    /It deletes:(?=.*member up:80)(?=.*pool site)(?=.*health check).*its VIP is deleted/s,
  )
  await a.apply()
  t.deepEqual(await engine.objects('healthMonitor'), [])
  t.is(await client.ask('203.0.113.7'), 'failed')
})

test('a trace is green only with a listener, and names the group that denies a DNS name', async (t) => {
  await accept('proto tcp')
  await a.go('Trace')
  const trace = (From: string, To: string) => a.submit('Trace', { From, To })
  await trace('client', 'server:80')
  await a.shows(t, /can reach server:80.*A process listens/, '.notice.good')
  await a.page.route('**/path', () => {})
  await trace('client', 'server:98')
  await a.shows(t, /Tracing…$/)
  await a.page.unrouteAll({ behavior: 'ignoreErrors' })
  await trace('client', 'server:99')
  await a.shows(t, /no process was found that listens/, '.notice.warning')
  await a.picture('trace-no-listener')
  t.false(await connects(99))

  t.teardown(() => cli('chain web-out add rule type accept'))
  await a.go('Groups')
  await a.press('Edit accept everything')
  await a.page.locator('form[aria-label^=Change]').getByLabel('Protocol').selectOption('tcp')
  await a.submit('Change an outbound rule of web', { Ports: '5432', To: 'shop' })
  await a.shows(t, /Not checked:\s+DNS lookups/, 'dialog')
  await a.apply()
  await a.go('Trace')
  await trace('server', 'example.com:443')
  await a.shows(t, /server cannot reach example.com:443: security group web/, '.notice.bad')
  await trace('server', 'example.com:5432')
  await a.shows(t, /not checked; an address that no rule names is denied: security group web/)
})

test('networks have their gateway and free addresses, and hosts their problems', async (t) => {
  await open('networks')
  const free = 253 - (await engine.objects('endpoint')).length
  await a.shows(t, new RegExp(`shop\\s+10.3.0.0/24\\s+10.3.0.1\\s+${free}\\s`))
  await a.picture('networks')
  t.regex((await engine.midonet('inspect', 'shop')).stdout, new RegExp(`Free addresses +${free}\n`))
  await engine.sleeper('odd', 'shop', '--label=org.midonet.security-groups=missing')
  await a.go('Hosts')
  await a.shows(t, /1 problem.*container odd.*running, 1 problem/s)
  await a.picture('hosts')
  t.is(await a.page.locator('main .good').count(), 0)
})

test('a page looks outdated while its agent hangs', async (t) => {
  await open('hosts')
  await a.shows(t, /running/)
  await engine.signalAgent('STOP')
  t.teardown(() => engine.signalAgent('CONT'))
  await a.shows(t, /^Waiting for the agent. Shown as of/, 'main.stale')
  await a.picture('stale')
})

test('an old link signs no tab out, and signing out ends all tabs and the link', async (t) => {
  await open('hosts')
  await b.press('Pause')
  await a.page.goto(`${url.origin}/#token=${'o'.repeat(32)}`)
  await a.page.reload()
  await a.shows(t, /^Overview/)
  await a.press('Sign out')
  for (const tab of [a, b]) await tab.shows(t, /^Sign in/)
  await a.page.goto(url.href)
  await a.shows(t, /token is not valid/)
  await a.page.goto((await printUrl(url.port)).href)
  await a.page.getByRole('navigation').waitFor()
})
