/**
 * The console in Chromium, `ps` and `inspect`, and the metrics in Prometheus, with containers on two hosts. Screenshots of all
 * pages are saved in the directory that `PICTURES` names.
 */

import { spawn, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import axe from 'axe-core'
import type { Browser, Page } from 'playwright-core'
import type { ContainerDetails, ContainerSummary } from '../../../api/inspect-view.ts'
import { freePort } from '../../driver/free-port.ts'
import { fixture } from '../../fixture.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { forwardPort, openBrowser } from '../../lab/console/browser.ts'
import { Tab } from '../../lab/console/tab.ts'
import { serviceFlags } from '../../lab/docker/replicas.ts'
import { type Engine, hostAddress } from '../../lab/engine.ts'
import { Secrets } from '../../lab/etcd/etcd-secure.ts'
import { OvsdbServer } from '../../lab/gateway/ovsdb-server.ts'
import { storeAddress, underlayOf } from '../../lab/hosts.ts'
import { eventually, waitFor } from '../../wait.ts'
import { openCrowd } from './console-crowd.ts'

const examples = new URL('../../../../examples/monitoring/', import.meta.url).pathname
const dir = mkdtempSync(join(tmpdir(), 'midonet-console-'))
const secrets = new Secrets(dir, underlayOf(1))
const [readToken, markup] = ['r'.repeat(32), '<img src=x>']
const rack = new OvsdbServer({ remote: `ptcp:6640:${storeAddress}`, tunnelIp: underlayOf(20) })
/** The origins that the page has requested, and its uncaught errors. */
const [asked, thrown] = [new Set<string>(), new Set<string>()]

let cluster: DockerCluster
let m1: Engine
let m2: Engine
let browser: Browser
let page: Page
let url: URL

function settingsOf(index: number): Record<string, string> {
  return {
    MIDONET_API_LISTEN: `${underlayOf(index)}:8443`,
    MIDONET_API_TOKENS: `${dir}/tokens`,
    MIDONET_API_CERTIFICATE: secrets.cert,
    MIDONET_API_KEY: secrets.key,
  }
}

async function createNetworks(engine: Engine): Promise<void> {
  for (const [name, subnet] of Object.entries({ front: '10.7.0.0/24', back: '10.8.0.0/24' })) {
    const options = ['-o', `org.midonet.bridge=${name}`, '-o', 'org.midonet.router=shop']
    await engine.mustDocker(
      'network',
      'create',
      '-d',
      'midonet',
      '--ipam-driver',
      'midonet',
      '--subnet',
      subnet,
      ...options,
      name,
    )
  }
}

const cli = (...commands: string[]) =>
  m2.midonet('cli', ...commands.flatMap((command) => ['-e', command]))
const answers = async (place: string, waitS = 2) =>
  (
    await m1.exec('web', 'timeout', String(waitS), 'wget', '-qO-', `http://${place}`)
  ).stdout.includes('hello')
const go = (name: string) => new Tab(page).go(name)
const press = (name: string) => new Tab(page).press(name)
const apply = () => new Tab(page).apply()
const shows: Tab['shows'] = (...all) => new Tab(page).shows(...all)
const submit: Tab['submit'] = (...all) => new Tab(page).submit(...all)
const previews: Tab['previews'] = (...all) => new Tab(page).previews(...all)

const signIn = fixture(async () => {
  await page.goto(url.href)
  await page.getByRole('navigation').waitFor()
})

/** A connection that the group of `db` denies. */
const deny = () => answers('10.8.0.10:5432', 1)

/** Makes one allowed and one denied connection from `web` to `db` on the other host. */
const connect = () => Promise.all([answers('10.8.0.10:80', 10), deny()])

/** Returns the sorted names of the boxes on the map. */
const boxes = async (tab = page) =>
  (await tab.locator('svg .name, .tiles strong').allTextContents()).sort()

/** A hardware switch with a binding to a port that it lacks. */
const addSwitch = fixture(async () => {
  await rack.start()
  await cli(
    `vtep add name rack1 management-ip ${storeAddress} tunnel-zone default`,
    'vtep rack1 add binding physical-port swp9 vlan 0 network-id front',
  )
})

async function picture(name: string, tab = page): Promise<void> {
  const folder = process.env.PICTURES
  if (folder) await tab.screenshot({ path: `${folder}/${name}.png`, fullPage: true })
}

test.before(async (t) => {
  t.timeout(600_000)
  writeFileSync(`${dir}/tokens`, `read ${readToken}\n`, { mode: 0o600 })
  cluster = await DockerCluster.open(2, {
    settings: settingsOf,
    nameOf: (index) => `m${index + 1}`,
  })
  m1 = cluster.engine(0)
  m2 = cluster.engine(1)
  for (const engine of cluster.engines) await createNetworks(engine)
  await cli('chain create name store', 'chain store add rule proto tcp dst-port 80 type accept')
  await m1.sleeper('web', 'front', '--ip', '10.7.0.10', '-p', '8080:80')
  await m2.sleeper(
    'db',
    'name=back,driver-opt=org.midonet.security-groups=store',
    '--ip',
    '10.8.0.10',
  )
  await m2.mustDocker(
    'exec',
    'db',
    'sh',
    '-c',
    'echo hello >/www/index.html; httpd -p 80 -h /www; httpd -p 81 -h /www',
  )
  url = new URL(
    (await m1.midonet('console', '--no-open', '--port', String(await freePort()))).stdout,
  )
  await forwardPort(m1.pid, Number(url.port))
  browser = await openBrowser()
  page = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage()
  page.on('request', (request) => asked.add(new URL(request.url()).origin))
  page.on('pageerror', ({ message }) => thrown.add(message))
})

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(await page.locator('body').innerText(), ...thrown)
})

test.after.always(async () => {
  await Promise.all([browser, rack].map((closable) => closable?.close()))
  await cluster?.close()
  rmSync(dir, { recursive: true })
})

test.serial('the console requires a token, and hosts report only while it is open', async (t) => {
  await page.goto(url.origin)
  await shows(t, /Sign in/)
  t.deepEqual(await m1.objects('hostReport'), [])
  const headers = { authorization: `Bearer ${url.hash.split('=')[1]}` }
  t.is((await fetch(`${url.origin}/topology`, { headers })).status, 403)
  await signIn()
  await shows(t, /No problems.*2 of 2.*Nothing was denied in the last hour/s)
  t.notRegex(page.url(), /token/)
})

test.serial('a denial on another host is explained with one click from the overview', async (t) => {
  await signIn()
  t.false(await deny())
  await shows(
    t,
    /web\s+10.7.0.10\s+db\s+10.8.0.10\s+tcp 5432\s+✕ denied\s+security group store.* on m2/,
  )
  await page.getByRole('main').getByRole('link', { name: 'Trace' }).click()
  await shows(t, /web cannot reach db:5432/)
  await page.reload()
  await shows(t, /front.*shop.*back.*m2.*not reached/s, '.path')
  await shows(t, /security group store accepts only tcp 80/, '.path .bad')
  t.is(await page.locator('.path a[href*=container]').count(), 2)
  await submit('Trace', { To: 'db:80' })
  await shows(t, /replies return.*Reply/s)
  await submit('Trace', { To: markup })
  await shows(t, /is named <img src=x>/)
})

test.serial('tables filter on any field and link to the containers', async (t) => {
  await signIn()
  await page.goto(`${url.origin}/#/refused`)
  await page.getByLabel('In the last').selectOption('5m')
  await page.getByLabel('Filter').fill('udp')
  await shows(t, /no denied traffic that matches “udp” in the last 5 minutes/)
  await go('Networks')
  await shows(t, /2 networks.*2 containers/s)
  for (const [filter, name] of [
    ['m2', 'db'],
    ['8080', 'web'],
    ['store 10.8', 'db'],
  ] as const) {
    await page.getByLabel('Filter').fill(filter)
    await shows(t, new RegExp(`1 container\\n.*\\s${name}\\s`, 's'))
  }
  await page.getByRole('link', { name: 'db' }).click()
  await page.getByRole('link', { name: 'Show its topology' }).click()
  await eventually(t, () => boxes(), ['Outside', 'back', 'db', 'front', 'shop'])
})

test.serial('ps lists containers, and inspect has the traffic of both hosts', async (t) => {
  const ps = async (...options: string[]) => (await m1.midonet('ps', ...options)).stdout
  t.regex(
    await ps(),
    /^CONTAINER .*\nweb +front +10.7.0.10 +0.0.0.0:8080->80\/tcp, \[::\]:8080->80\/tcp +-\n$/,
  )
  await eventually(t, () => ps('--all'), /\ndb +m2 +back +10.8.0.10 +- +store\n/)
  t.regex(await ps('--all', 'db'), /^CONTAINER .*\ndb .*\n$/)
  t.regex((await m1.midonet('ports', 'db')).stderr, /no container on this host is named db/)
  const [web]: readonly ContainerSummary[] = JSON.parse(await ps('--json'))
  t.like(web?.endpoints[0]?.portMappings[0], { hostPort: 8080, port: 80, protocol: 'tcp' })
  await connect()
  const verdicts = async () => {
    const details: ContainerDetails = JSON.parse(
      (await m1.midonet('inspect', 'web', '--json')).stdout,
    )
    const toDb = details.connections.filter(({ to }) => to === 'db')
    return toDb
      .map(({ port, verdict }) => `${port} ${verdict}`)
      .sort()
      .join()
  }
  await eventually(t, verdicts, '5432 refused,80 passed', 60_000)
  const { stdout } = await m1.midonet('inspect', 'db')
  t.regex(
    stdout,
    /^Container db on host m2\n.*accept tcp 80 +\(group store\)\n +drop everything else/s,
  )
  const id = await m1.mustDocker('inspect', '-f', '{{.Id}}', 'web')
  t.regex((await m1.midonet('inspect', id.slice(0, 12))).stdout, /^Container web on host m1/)
  t.like(await m1.midonet('inspect', 'stroe'), { code: 1, stdout: '' })
  t.is((await m1.midonet('completion', 'words', '--', 'inspect', 'st')).stdout, 'store\n')
})

test.serial('the map draws allowed and denied traffic, and leads to the details', async (t) => {
  await signIn()
  await connect()
  await go('Map')
  const ports = () => page.locator('svg .note').allTextContents()
  await eventually(t, ports, ['✕ 5432', '80'], 60_000)
  t.deepEqual(await boxes(), ['db', 'web'])
  await page.getByRole('link', { name: 'web' }).click()
  await shows(
    t,
    /Outgoing\s+db\s+denied: security group store.*tcp 5432\s+db\s+tcp 80/s,
    '.details',
  )
  await page.locator('.details').getByRole('link', { name: 'web' }).click()
  await shows(
    t,
    /^web\s+Container on host m1.*10.7.0.10.*0.0.0.0:8080->80\/tcp.*Not filtered.*✕ denied/s,
  )
  await page.locator('svg').getByRole('link', { name: 'db' }).click()
  await page.locator('.details').getByRole('link', { name: 'db' }).click()
  await shows(t, /^db.*Inbound policy.*accept tcp 80\s+group store\s+drop everything else/s)
  await page.goto(`${url.origin}/#/container?name=gone&host=m1`)
  await shows(t, /This container is not running on m1/)
  await page.goto(`${url.origin}/#/map?filter=nothing`)
  await shows(t, /no traffic that matches “nothing”.*shows the topology instead/)
  await eventually(t, () => boxes(), ['Outside', 'back', 'db', 'front', 'shop', 'web'])
})

test.serial('the map of 600 containers is bounded, and keeps the denied connection', async (t) => {
  const crowd = await openCrowd()
  const tab = await browser.newPage({ viewport: { width: 1440, height: 900 } })
  t.teardown(() => Promise.all([tab.close(), crowd.close()]))
  await tab.goto(crowd.url)
  const show = async (address: string, expected: RegExp) => {
    await tab.goto(new URL(`#/${address}`, crowd.url).href)
    await eventually(t, async () => String(await boxes(tab)), expected)
    t.true((await tab.locator('.node:not(.frame)').count()) <= 120, address)
    const name = `crowd-${address.replace(/\W/g, '-')}`
    await picture(name, tab)
  }
  await show('map', /^(▸ team[a-f],?){6}$/)
  const transform = () => tab.locator('.map svg > g').getAttribute('transform')
  const fitted = await transform()
  await tab.mouse.move(700, 500)
  await tab.mouse.wheel(0, -400)
  await eventually(t, transform, (now) => now !== fitted)
  const zoomed = await transform()
  await tab.mouse.down()
  await tab.mouse.move(600, 450)
  await tab.mouse.up()
  await eventually(t, transform, (now) => now !== zoomed)
  await tab.getByRole('button', { name: 'Fit' }).click()
  await eventually(t, transform, fitted)
  await show('map?network=n3&open=teamd', /catalog,.*payment,.*▾ teamd/)
  await show('map?by=container&open=teama,teamd', /teamd-payment-1,/)
  t.regex(await tab.locator('main').innerText(), /Not drawn: \d+ flows.*✕ 8004/s)
  await show('map?view=topology', /97 more containers/)
  await tab.setViewportSize({ width: 390, height: 800 })
  await tab.goto(new URL('#/flows', crowd.url).href)
  await tab.reload()
  await tab.getByRole('button', { name: 'Show more' }).waitFor()
  t.true(Number(await tab.evaluate('document.documentElement.scrollHeight')) < 3000)
})

test.serial('a change by the command line appears without a reload, unless paused', async (t) => {
  await signIn()
  await go('Networks')
  await cli('bridge create name lab')
  await shows(t, /3 networks.*\slab\s/s)
  await press('Pause')
  // A second tab that is not paused shows when the change has been delivered.
  const witness = await page.context().newPage()
  t.teardown(() => witness.close())
  await witness.goto(url.href)
  await witness.getByRole('navigation').getByRole('link', { name: 'Networks' }).click()
  await cli('delete bridge lab')
  await eventually(t, () => witness.locator('main').innerText(), /2 networks/)
  await shows(t, /Paused. Shown as of.*3 networks/s, 'main.stale')
  await press('Resume')
  await shows(t, /2 networks/)
})

test.serial('hosts, tunnels and switches; problems come first, and names stay text', async (t) => {
  await signIn()
  await addSwitch()
  const labels = ['security-groups=missing', '<img>'].map((text) => `--label=org.midonet.${text}`)
  await m2.sleeper('odd', 'front', ...labels)
  await go('Hosts')
  await shows(
    t,
    /m2\s+running, \d problems\s+192.168.77.2\s+off\s+\S+\s+ebpf\s+etcd.*m2\s+m1\s+up/s,
  )
  await shows(t, /rack1\s+connected to m\d\s+1\s+0 learned, 3 advertised\s+it has no port swp9/)
  await go('Overview')
  await shows(t, /3 problems.*m2: container odd: label org.midonet.<img> has no effect/s)
  t.is(await page.locator('img').count(), 0)
  await page.getByRole('link', { name: 'odd' }).first().click()
  await shows(t, /Inbound policy\s+accept replies\s+default\s+drop everything else/)
  const port = (await cli('bridge back add port')).stdout.trim()
  await m2.midonet('ctl', '--bind-port', port, '<img>')
  await go('Networks')
  await shows(t, /<img>\s+back\s+m2/)
  t.is(await page.locator('img').count(), 0)
})

test.serial(
  'a group change is previewed before it is applied, and invalid input is rejected',
  async (t) => {
    await signIn()
    await go('Groups')
    await shows(t, /store\s+1 member: db\s.*Inbound.*Outbound.*accept everything/s)
    t.notRegex(await page.locator('main').innerText(), /store-out/)
    const add = (fields: Record<string, string>) => submit('Add an inbound rule to store', fields)
    for (const [Ports, From, problem] of [
      ['', 'anywhere', /Enter ports from 1 to 65535/],
      ['http', 'anywhere', /Enter ports from 1 to 65535/],
      ['81', '10.7.0.300', /“10.7.0.300” is not a known group or network/],
      ['81', 'web', /web is a container, and its address can change/],
    ] as const) {
      await add({ Ports, From })
      await shows(t, problem, 'form [role=alert]')
    }
    await add({ From: '10.7.0.0/33' })
    await shows(t, /must be an IPv4 or IPv6 network/, 'dialog')
    t.true(await page.getByRole('button', { name: 'Apply' }).isDisabled())
    await press('Close')
    await deny()
    await add({ Ports: 'all', From: 'anywhere' })
    await previews(
      t,
      'Add rule',
      /accept tcp. It opens all ports.*It allows 1 denied.*web\s+db\s+tcp 5432/s,
    )
    await picture('review-open')
    await press('Cancel')
    await add({ Ports: '81,90-99', From: 'front' })
    await shows(t, /accept tcp 81,90-99 from 10.7.0.0\/24/, 'dialog')
    await apply()
    for (const port of [80, 81]) await eventually(t, () => answers(`10.8.0.10:${port}`), true)
    await previews(
      t,
      'Remove accept tcp 81,90-99 from 10.7.0.0/24',
      /blocks 1 of 2 .*web\s+db\s+tcp 81/s,
    )
    await picture('review')
    t.true(await answers('10.8.0.10:81', 10), 'a preview changes nothing')
    await apply()
    await eventually(t, () => answers('10.8.0.10:81'), false)
    t.true(await answers('10.8.0.10:80', 10), 'the other rule still applies')
  },
)

test.serial('a group is created, restricted in both directions and deleted', async (t) => {
  await signIn()
  await cli('chain create name spare')
  await go('Groups')
  await submit('Create group', { Name: 'batch' })
  await apply()
  await submit('Add an outbound rule to batch', { Ports: '80', To: 'store' })
  await apply()
  await submit('Add an inbound rule to batch', { Ports: '22', From: 'group batch' })
  await apply()
  await shows(t, /from group batch.*Outbound.*accept tcp 80 to group store.*1 unused chain/s)
  t.regex(
    (await m1.midonet('inspect', 'batch')).stdout,
    /Outbound +accept tcp 80 to group store\n +accept everything\n/,
  )
  await page
    .getByRole('region', { name: 'Group batch' })
    .getByRole('button', { name: 'Delete' })
    .click()
  await apply()
  const chains = (await m1.objects('chain')).flatMap(({ name }) => name ?? [])
  t.deepEqual(chains.sort(), ['spare', 'store', 'store-out'])
})

test.serial('a load balancer is created and published, with the same preview', async (t) => {
  await signIn()
  await go('Balancers')
  await submit('Create', { Name: 'site', Address: '203.0.113.7', Port: '80' })
  await apply()
  await submit('Add a member to site', { Member: 'db', Port: '80' })
  await apply()
  await cli(
    'load-balancer site set name entry',
    'health-monitor create name probe delay 5 timeout 3 max-retries 3',
    'load-balancer entry pool site set health-monitor probe',
  )
  await shows(
    t,
    /entry router shop.*Pool site.*probe: TCP check every 5 s.*db active\s+on m2, 10.8.0.10:80, weight 1, follows db/s,
  )
  await eventually(t, () => answers('203.0.113.7'), true)
  await previews(t, 'Remove db', /web\s+203.0.113.7\s+tcp 80/)
  await press('Cancel')
  await page.goto(`${url.origin}/#/map?filter=203.0.113.7`)
  await eventually(t, () => boxes(), ['db', 'entry', 'web'])
  await go('Balancers')
  await submit('Publish tcp 203.0.113.7:80', { 'Host port': '8088' })
  await apply()
  const published = () => m2.fetch(hostAddress, 8088, 'ip', 'netns', 'exec', 'outside')
  await eventually(t, async () => (await published()).stdout, /hello/)
  await previews(
    t,
    'Unpublish',
    /192.0.2.2\s+203.0.113.7\s+tcp 80\s+port 8088 is no longer published/,
  )
  await press('Cancel')
})

test.serial('members follow their service, and the VIP of a label is read-only', async (t) => {
  await signIn()
  const flags = [...serviceFlags('shop', 'app'), '--label=org.midonet.vip=api']
  for (const engine of [m1, m2]) await engine.sleeper('app-1', 'front', ...flags)
  await m2.sleeper('solo', 'front')
  const remove = (engine: Engine) => engine.docker('rm', '-f', 'app-1', 'solo')
  t.teardown(() => Promise.all([m1, m2].map(remove)))
  await go('Balancers')
  const generated = page.getByRole('group', { name: 'Pool shop_api' })
  await eventually(
    t,
    () => generated.innerText(),
    /managed by a label(.*app-1 active){2}.*198\.19/s,
  )
  t.is(await generated.getByRole('button').count(), 0)

  const name = await page.getByRole('heading', { name: /router shop/ }).innerText()
  const addPool = (Address: string) =>
    submit(`Add a pool to ${name.split(' ')[0]}`, { Name: 'apps', Address, Port: '80' })
  await addPool('10.7.0.10')
  await shows(t, /Container web has 10.7.0.10/)
  await addPool('203.0.113.9')
  await apply()
  for (const Member of ['app', 'solo']) {
    await submit('Add a member to apps', { Member, Port: '80' })
    await apply()
  }
  await m2.mustDocker('kill', 'solo')
  const pool = page.getByRole('group', { name: 'Pool apps' })
  await eventually(t, () => pool.innerText(), /solo stopped/)
  await eventually(
    t,
    () => pool.innerText(),
    /app-1 active[^/]*?follows app\s+Remove\s+app-1 active/,
  )
  await submit('Publish tcp 203.0.113.9:80', { 'Host port': '8443' })
  await shows(t, /host port 8443\/tcp is in use by process/, 'dialog')
  await press('Close')
  await m2.sleeper('late', 'front', '-p', '8099:80')
  t.teardown(() => m2.docker('rm', '-f', 'late'))
  await m1.sleeper(
    'other',
    'front',
    '--label=org.midonet.vip=other',
    '--label=org.midonet.vip.publish=8099:80',
  )
  t.teardown(() => m1.docker('rm', '-f', 'other'))
  await shows(t, /m2: VIP other: port 8099\/tcp is not published .* container late has it/)
  await picture('balancers-with-replicas')
  await pool.getByRole('button', { name: 'Delete pool' }).click()
  await apply()
})

test.serial(
  'each page fits three widths, passes axe in both themes, and requests no other origin',
  async (t) => {
    await signIn()
    await connect()
    const pages = [
      'overview',
      'why?from=web&to=db:5432',
      'flows',
      'policies',
      'networks',
      'map',
      'map?view=topology',
      'container?name=db',
      'hosts',
      'groups',
      'balancers',
    ]
    await page.evaluate(axe.source)
    for (const address of pages) {
      await page.goto(`${url.origin}/#/${address}`)
      if (address.startsWith('why')) await page.getByRole('status').waitFor()
      if (/^(map|container)/.test(address)) await page.locator('.map > :first-child').waitFor()
      for (const width of [390, 820, 1440])
        for (const colorScheme of ['light', 'dark'] as const) {
          const name = `${width}-${colorScheme}-${address.replace(/\W/g, '-')}`
          await page.setViewportSize({ width, height: 700 })
          await page.emulateMedia({ colorScheme })
          t.is(await page.evaluate('document.documentElement.scrollWidth'), width, name)
          const violations =
            'axe.run().then((all) => all.violations.map((rule) => [rule.id, rule.nodes[0].html]))'
          await picture(name)
          if (width !== 820) t.deepEqual(await page.evaluate(violations), [], name)
        }
    }
    t.deepEqual([[...asked], [...thrown]], [[url.origin], []])
  },
)

test.serial(
  'remote access requires TLS and a token, and a read token changes nothing',
  async (t) => {
    t.teardown(() => page.goto('about:blank'))
    await page.goto(`https://${underlayOf(1)}:8443/#/groups`)
    await submit('Sign in', { Token: 'w'.repeat(32) })
    await shows(t, /token is not valid/)
    await submit('Sign in', { Token: readToken })
    await shows(t, /accept tcp 80/)
    const controls = page.locator('main :is(button, form)')
    t.is(await controls.count(), 0)
    await page.goto(`https://${underlayOf(1)}:8443/#/balancers`)
    await shows(t, /^Load balancers/)
    t.is(await controls.count(), 0)
    const headers = { authorization: `Bearer ${readToken}` }
    const apply = await page.request.post(new URL('/console/apply', page.url()).href, { headers })
    t.is(apply.status(), 403)
  },
)

test.serial('Prometheus scrapes the metrics and accepts the example rules', async (t) => {
  await addSwitch()
  await deny()
  const job = {
    ...{ job_name: 'midonet', scrape_interval: '1s', scheme: 'https' },
    ...{ authorization: { credentials: readToken }, tls_config: { ca_file: secrets.ca } },
    static_configs: [{ targets: [`${underlayOf(1)}:8443`] }],
  }
  writeFileSync(`${dir}/prometheus.yml`, JSON.stringify({ scrape_configs: [job] }))
  const listen = `127.0.0.1:${await freePort()}`
  const words = [
    `--config.file=${dir}/prometheus.yml`,
    `--storage.tsdb.path=${dir}/data`,
    `--web.listen-address=${listen}`,
  ]
  const prometheus = spawn('prometheus', words, { stdio: 'ignore' })
  t.teardown(() => prometheus.kill('SIGKILL'))
  const count = (query: string) =>
    fetch(`http://${listen}/api/v1/query?${new URLSearchParams({ query })}`)
      .then(async (answer) => Object(await answer.json()).data.result.length)
      .catch(() => undefined)
  const ofContainer = 'midonet_container_refused_packets_total{container="db"}'
  const { panels } = JSON.parse(readFileSync(`${examples}grafana.json`, 'utf8'))
  const drawn: string[] = panels.map(
    (panel: { targets: [{ expr: string }] }) => panel.targets[0].expr,
  )
  for (const query of [
    ...[ofContainer, 'midonet_refused_packets_total{group="store",network="back"} > 0'],
    ...[
      'midonet_tunnel_up{from="m2",to="m1"} == 1',
      'midonet_free_addresses{network="back"} == 252',
    ],
    ...['midonet_upcall_duration_seconds_count > 0', 'midonet_switch_connected == 1'],
    ...drawn.filter((label) => !label.includes('bgp')),
  ])
    await waitFor(
      query,
      () => count(query),
      (series) => series > 0,
      90_000,
    )
  const headers = { authorization: `Bearer ${readToken}` }
  const input = await (
    await page.request.get(`https://${underlayOf(1)}:8443/metrics`, { headers })
  ).text()
  for (const what of [['metrics'], ['rules', `${examples}alerts.yml`]]) {
    const { status, stderr } = spawnSync('promtool', ['check', ...what], {
      input,
      encoding: 'utf8',
    })
    t.is(status, 0, stderr)
  }
  await m2.mustDocker('rm', '-f', 'db')
  await waitFor('the series of the container to go', () => count(ofContainer), 0)
})

test.serial('reports stop after the console is closed', async (t) => {
  const tab = await page.context().newPage()
  await tab.goto(url.href)
  await eventually(t, async () => (await m1.objects('hostReport')).length, 2, 60_000)
  await tab.close()
  await page.goto('about:blank')
  await eventually(t, () => m1.objects('hostReport'), [], 120_000)
})
