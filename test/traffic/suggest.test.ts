import test from 'ava'
import { formatProject, formatSuggestion, warningsOf } from '../../api/suggestion-text.ts'
import { listedServiceOf } from '../../driver/container/name-patterns.ts'
import { readContainer } from '../../driver/container/record.ts'
import { poolId } from '../../driver/model/swarm/service.ts'
import type { SeenServerName } from '../../forwarder/tls/seen-names.ts'
import { limits as addressLimits } from '../../policy/dns/addresses.ts'
import { vipId } from '../../topology/named-vip.ts'
import { parseList } from '../../topology/policy/list.ts'
import { isListableName } from '../../traffic/entries.ts'
import { limits, Observation } from '../../traffic/observation/observation.ts'
import { limits as observerLimits } from '../../traffic/observation/observer.ts'
import { settingsOf } from '../../traffic/observation/settings.ts'
import { entriesFor } from '../../traffic/sighting.ts'
import fc from '../fast-check.ts'
import { hostOf, putContainer, putNames, shortId } from './observed-host.ts'

const task = 'x'.repeat(25)

for (const [network, names, expected] of [
  ['shop_default', `shop-app-2 web app ${shortId}`, { name: 'app', project: 'shop' }],
  ['my_shop_db_net', `my_shop_a-1_1 ${shortId} a-1`, { name: 'a-1', project: 'my_shop' }],
  ['shared', `shop-app-1 web app ${shortId}`, { name: 'app', project: 'shop' }],
  ['shop_default', `fixed app ${shortId}`, { name: 'app' }],
  ['shop_default', `shop_app.1.${task} app shop_app`, { name: 'app', project: 'shop' }],
  ['net', `box ${shortId} hostname`, { name: 'box' }],
  ['shop_default', `shop-app-1 ${shortId}`, { name: 'shop-app-1' }],
] as const)
  test(`the service of ${names} on ${network}`, (t) => {
    t.deepEqual(listedServiceOf(names.split(' '), network, undefined), expected)
  })

test('a suggestion is a Compose file with the observed connections', async (t) => {
  const host = await hostOf(t)
  host.lookUp('api.example.com', '44.1.0.1')
  host.connect('2', '169.254.0.53', 53, { protocol: 17 })
  host.connect('2', '44.1.0.1', 443)
  host.connect('2', '3', 5432)
  host.connect('2', '44.9.0.1', 514, { protocol: 17 })
  host.connect('2001:db8::7', '2', 8080, { dstPort: 80 })
  host.state.nowMs = 300_000
  t.is(
    formatSuggestion(await host.suggest()),
    `# Network shop_default on host h1, observed for 5 min
# between 1970-01-01 00:00:00 and 1970-01-01 00:05:00 UTC.
# No records were lost.
# Review the lists. To enforce them on this network, merge them into the Compose file,
# and remove org.midonet.observe. These options need Compose 2.27.1 or later.
# For labels that cover all networks, run: midonet policy suggest PROJECT
services:
  app:
    # To allow all clients instead of only the observed ones: any:80
    dns: 169.254.0.53
    networks:
      default:
        driver_opts:
          org.midonet.ingress: "[2001:db8::7]:80"
          org.midonet.egress: host:514/udp db:5432 api.example.com:443
  db:
    dns: 169.254.0.53
    networks:
      default:
        driver_opts:
          org.midonet.ingress: app:5432
          org.midonet.egress: none`,
  )
})

test('a wildcard is only a comment, and a lookup without a connection opens no port', async (t) => {
  const host = await hostOf(t)
  for (const [at, label] of ['a', 'b', 'c'].entries()) {
    host.lookUp(`${label}.cdn.example`, `44.1.0.${at}`)
    host.connect('2', `44.1.0.${at}`, 443)
  }
  host.lookUp('_mongodb._tcp.example.org')
  host.lookUp('a.cdn.example.corp.example')
  host.lookUp('1.0.1.44.in-addr.arpa', undefined, { isIncidental: true })
  const app = await host.service('app')
  t.is(
    app?.egress.join(' '),
    'a.cdn.example:443 b.cdn.example:443 c.cdn.example:443 _mongodb._tcp.example.org/icmp',
  )
  t.like(app?.notes, [{ code: 'lookup-only' }, { code: 'wildcard' }])
  t.regex(formatSuggestion(await host.suggest()), /# .*: \*\.cdn\.example:443\n.*>-\n +a\.cdn/s)
})

test('a suggestion is incomplete if an address has more names than the proxy keeps', async (t) => {
  const host = await hostOf(t)
  for (let n = 1; n <= addressLimits.namesPerAddress; n++) {
    t.true((await host.suggest()).isComplete)
    host.lookUp(`s${n}.example`, '44.1.0.1')
    host.connect('2', '44.1.0.1', 443)
  }
  t.like(await host.suggest(), {
    isComplete: false,
    services: [{ notes: [{ code: 'shared-address' }] }],
  })
})

test('a name that a container has chosen cannot widen a list', async (t) => {
  const host = await hostOf(t)
  const names = [
    '*.com',
    'any',
    'db',
    '0.0.0.0/0',
    '1.2.3.4',
    'a.b any',
    'a.b,any',
    'a.b\n#',
    'a.b:1-9',
  ]
  for (const name of names) host.lookUp(name, '44.1.0.1')
  host.connect('2', '44.1.0.1', 443)
  // An answer never opens a link-local address.
  host.lookUp('inward.example', '169.254.1.1')
  host.connect('2', '169.254.1.1', 80)
  const app = await host.service('app')
  t.deepEqual(app?.egress, ['44.1.0.1:443', '169.254.1.1:80', 'inward.example/icmp'])
  t.like(app?.notes, [{ code: 'unlisted-name' }, { code: 'server-address' }])
})

test('a listable name is one plain entry', (t) => {
  const unit = fc.constantFrom(...'aaabb11...-_*:/@#$+, "\n\u00e4')
  fc.assert(
    fc.property(fc.string({ unit, maxLength: 6 }), (name) => {
      if (!isListableName(name)) return
      t.regex(name, /^[\w-]+(\.[\w-]+)+$/)
      t.deepEqual(parseList(`${name}:80`, 'egress'), [`${name}:80`])
    }),
    { numRuns: 3_000, examples: [['a.b']] },
  )
})

test('many clients of a port are merged, but destinations are not', async (t) => {
  const host = await hostOf(t)
  for (let n = 1; n <= limits.clients + 3; n++) {
    host.connect(`44.1.0.${n}`, '2', 80)
    // These are public addresses, but they are on the host's link.
    host.connect(`44.9.0.${n + 1}`, '2', 81)
    if (n <= limits.clients) host.connect(`44.1.0.${n}`, '3', 80)
    host.connect('3', `44.1.0.${n}`, 443)
  }
  for (const port of [80, 81]) host.connect('192.168.0.9', '2', port)
  host.connect('3', '2', 81)
  t.deepEqual((await host.service('app'))?.ingress, ['any:81', 'internet:80', '192.168.0.9:80'])
  const db = await host.service('db')
  t.deepEqual([db?.ingress.length, db?.egress.length], [limits.clients, limits.clients + 4])
})

test('a list that would be too long is cut to a valid one, with a warning', async (t) => {
  const host = await hostOf(t)
  for (let port = 1; port <= 300; port++) host.connect('3', '44.1.0.1', port)
  for (let n = 0; n < 100; n++) host.lookUp(`${'x'.repeat(60)}${n}.example`)
  const { services, isComplete } = await host.suggest()
  t.false(isComplete)
  t.is(services[1]?.egress.length, limits.perService)
  for (const { driverOpts, egress, notes } of services) {
    t.deepEqual(parseList(driverOpts['org.midonet.egress'] ?? '', 'egress'), [...egress])
    t.is(notes[0]?.code, 'full')
  }
})

test('a connection waits for the names of its containers, but not forever', async (t) => {
  const host = await hostOf(t)
  await host.store.transact((draft) => {
    for (const id of ['4', '5']) putContainer(draft, id)
  })
  for (const id of ['4', '5']) host.connect(id, '3', 5432)
  t.like(await host.suggest(), { isComplete: false, notes: [{ code: 'waiting' }] })
  await host.store.transact((draft) => putNames(draft, '4', 'app'))
  t.like(await host.service('app'), { egress: ['db:5432'] })
  host.state.nowMs += observerLimits.nameMs
  t.like(await host.suggest(), { isComplete: false, notes: [{ code: 'unnamed' }] })
  t.deepEqual((await host.service('db'))?.ingress, ['app:5432', '10.1.0.5:5432'])
})

test('a suggestion is incomplete until the backlog of the datapath is read', async (t) => {
  const host = await hostOf(t)
  host.connect('2', '3', 5432)
  host.state.hasBacklog = true
  t.like(await host.suggest(), { isComplete: false, notes: [{ code: 'waiting' }] })
  host.state.hasBacklog = false
  t.like(await host.suggest(), { isComplete: true })
})

test('a container on another host is a peer, but gets no lists', async (t) => {
  const host = await hostOf(t)
  await host.store.transact((draft) => {
    draft.put('host', { id: 'h2', name: 'h2' })
    putContainer(draft, '4', { host: 'h2' })
    putNames(draft, '4', 'remote')
  })
  host.connect('10.1.0.4', '3', 5432)
  host.connect('2', '4', 80)
  const { services, notes } = await host.suggest()
  t.like(services, [{ egress: ['remote:80'] }, { ingress: ['remote:5432'] }])
  t.deepEqual([services.length, notes.map(({ code }) => code)], [2, ['one-host', 'runs-elsewhere']])
})

test('the VIP of a Swarm service has its name, and hairpin NAT does not hide the client', async (t) => {
  const host = await hostOf(t)
  await host.store.transact((draft) => {
    const network = draft.get('network', 'n')
    const pool = poolId('service', 'n')
    if (network !== undefined) draft.put('network', { ...network, swarm: true })
    draft.put('loadBalancer', { id: 'lb', adminUp: true })
    draft.put('balancerPool', { id: pool, loadBalancer: 'lb', adminUp: true, peerNames: ['db'] })
    draft.put('vip', {
      id: vipId(pool, 'tcp'),
      loadBalancer: 'lb',
      pool,
      adminUp: true,
      address: '10.1.0.9',
      protocol: 'tcp',
      port: 0,
      persistence: 'none',
    })
  })
  const sent = { protocol: 6, src: '10.1.0.2', dst: '10.1.0.9', srcPort: 9, dstPort: 5432 }
  const received = { ...sent, src: '10.1.0.1', dst: '10.1.0.3' }
  host.send('2', sent, { receiver: '3', received }, 'balance-new')
  host.send(
    'uplink',
    { ...received, dstPort: 22 },
    { receiver: '3', received: { ...received, dstPort: 22 } },
  )
  t.like((await host.suggest()).services, [
    { egress: ['db:5432'] },
    { ingress: ['host:22', 'app:5432'] },
  ])
})

test('a container behind a published port is suggested as local-containers', async (t) => {
  const host = await hostOf(t)
  const received = { protocol: 6, src: '169.254.0.100', dst: '10.1.0.3', srcPort: 9, dstPort: 80 }
  host.send('uplink', received, { receiver: '3', received })
  t.deepEqual(
    (await host.suggest()).services.flatMap(({ ingress }) => ingress),
    ['local-containers:80'],
  )
})

test('only a connection with another name or protocol gives an entry with /tcp', async (t) => {
  const host = await hostOf(t)
  const see = (dst: string, more: Partial<SeenServerName>) =>
    host.reports.send({
      serverNames: [
        {
          from: '2',
          src: '10.1.0.2',
          dst,
          port: 443,
          name: '',
          verdict: 'allowed',
          connections: 1,
          firstMs: 0,
          lastMs: 0,
          ...more,
        },
      ],
    })
  for (const [at, name] of ['a', 'b', 'c', 'd'].entries())
    host.lookUp(`${name}.example`, `44.1.0.${at}`)
  see('44.1.0.0', { isSilent: true })
  see('44.1.0.0', { name: 'a.example' })
  see('44.1.0.0', { isSilent: true })
  see('44.1.0.1', { name: 'b.example' })
  see('44.1.0.1', {})
  see('44.1.0.2', { name: 'never-resolved.example' })
  see('44.1.0.3', { isSilent: true })
  // Only the sensor shows whether the server has accepted a silent connection, and its news can come last.
  const sent = { protocol: 6, src: '10.1.0.2', dst: '44.1.0.3', srcPort: 9, dstPort: 443 }
  const trip = { there: { typedSteps: [] } } as never
  const packets = { id: 99, connections: 1, packets: 1, firstMs: 0, lastMs: 0 }
  const route = { from: '2', sent, trip, isInspected: true } as const
  host.reports.send({ forwarded: [{ ...packets, route, isUnaccepted: true }] })
  t.true((await host.service('app'))?.egress.includes('d.example/icmp'))
  host.reports.send({ forwarded: [packets] })
  t.deepEqual((await host.service('app'))?.egress, [
    'a.example:443',
    'b.example:443/tcp',
    'c.example:443/tcp',
    'd.example:443',
  ])
  see('', {})
  t.false((await host.suggest()).isComplete)
})

test('the projects on a network have separate lists, entries and resets', async (t) => {
  const host = await hostOf(t)
  await host.store.transact((draft) => {
    putContainer(draft, '4')
    const service = { project: 'wiki', name: 'app' }
    draft.put('dockerName', { id: '4', host: 'h1', names: ['wiki', 'app', shortId], service })
  })
  host.connect('2', '3', 5432)
  host.connect('4', '44.1.0.1', 80)
  await host.restart()
  t.like((await host.api.suggestProject('shop')).services, [
    { egress: ['db:5432'] },
    { ingress: ['shop-app-2:5432'] },
  ])
  t.like(await host.suggest(), {
    notes: [{ code: 'shared-network' }],
    services: [{ notes: [{ code: 'several-projects' }] }],
  })
  await host.api.reset('shop_default', 'shop')
  t.deepEqual((await host.service('app'))?.egress, ['44.1.0.1:80'])
})

test('a project keeps its DNS servers, and is warned of what labels cannot change', async (t) => {
  const host = await hostOf(t)
  const suggestWith = async (version: string) => {
    const compose = Object.entries({ project: 'shop', service: 'app', 'config-hash': '1', version })
    const container = readContainer(shortId, {
      Name: 'app',
      Config: {
        Labels: Object.fromEntries(
          compose.map(([key, value]) => [`com.docker.compose.${key}`, value]),
        ),
      },
      HostConfig: { Dns: ['169.254.0.53', 'fe80::1%$x'] },
      NetworkSettings: {
        Networks: {
          shop_default: { DriverOpts: { 'org.midonet.egress': 'any' } },
          proxy: {},
          bridge: {},
        },
      },
    })
    host.settings.set(
      '2',
      settingsOf(container, (name) => name !== 'bridge'),
    )
    return host.api.suggestProject('shop')
  }
  t.regex(
    formatProject(await suggestWith('2.26.1-4')),
    /dns: !override \[169.254.0.53, "fe80::1%\$\$x"\]/,
  )
  t.regex(formatProject(await suggestWith('')), /!override/)
  const old = await suggestWith('2.9.0')
  t.notRegex(formatProject(old), /!override/)
  t.regex(
    warningsOf(old).join('\n'),
    /Remove org.midonet.egress .*\n.*network proxy, .*\n.*network bridge.*\n.*Write "dns: .*\n.*incomplete/,
  )
  host.settings.clear()
  await host.restart()
  t.deepEqual((await host.api.suggestProject('shop')).services, old.services)
})

test('the clients that the kernel has merged replace the public addresses of their port', async (t) => {
  const { naming } = await hostOf(t)
  const observation = new Observation('n', 0)
  const service = observation.service('app')
  const port = {
    endpoint: '2',
    direction: 'ingress',
    protocol: 'tcp',
    ports: { first: 80, last: 80 },
    other: undefined,
  } as const
  for (const client of [
    { address: '44.1.0.1' },
    { address: '10.9.0.1' },
    { address: '', isInternet: true } as const,
  ])
    for (const entry of entriesFor(naming, { ...port, ...client }))
      if (service) observation.addClient(service, entry, (address) => address.startsWith('44.'))
  t.deepEqual([...(service?.ingress ?? [])], ['10.9.0.1:80', 'internet:80'])
})
