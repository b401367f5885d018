/** The planner: complete lists from observations, denials and allowances. */
import test from 'ava'
import type { Allowance, DeclaredService, Plan } from '../../api/plan.ts'
import type { ReportLine } from '../../api/report.ts'
import { denialTest } from '../../traffic/plan/denials.ts'
import { offerFor } from '../../traffic/plan/job-offer.ts'
import { describeProjects } from '../../traffic/plan/status.ts'
import { plannedHost } from './planned-host.ts'

function declare(name: string, more: Partial<DeclaredService> = {}): DeclaredService {
  return { name, published: [], ...more }
}

function egress(service: string, ...entries: string[]): readonly Allowance[] {
  return entries.map((entry) => ({ service, direction: 'egress', entry }))
}

/** Returns `INGRESS | EGRESS` by service, with `-` for a missing list. */
function listsOf({ services }: Plan) {
  return Object.fromEntries(
    services.map(({ project, name, ingress, egress }) => [
      project === 'shop' ? name : `${project}/${name}`,
      [ingress, egress].map((list) => list?.entries.join(' ') ?? '-').join(' | '),
    ]),
  )
}

function notesOf({ services }: Plan): readonly string[] {
  return services.flatMap(({ name, notes }) => notes.map(({ message }) => `${name}: ${message}`))
}

function offersOf({ denials }: Plan): readonly string[] {
  return denials.map(({ service, direction, entry }) => `${service} ${direction} ${entry}`)
}

const both = { deniedBy: ['egress', 'ingress'] as ('egress' | 'ingress')[] }

test('a plan keeps the words of a list, and adds only what they do not cover', async (t) => {
  const host = await plannedHost()
  await host.store.transact((draft) =>
    draft.put('policyList', { id: 'base', entries: ['*.github.com:443'] }),
  )
  host.observe('web', {
    egress: ['api.github.com:443', 'db:5432', 'cache:6379', '44.1.0.9:80', 'a.example:80'],
    lookups: ['gist.github.com', 'a.example', 'probe.example'],
  })
  const services = [
    declare('web', { egress: ['@base', 'DB:5000-6000', '44.1.0.0/16'] }),
    declare('backup', { egress: ['db:5432'] }),
  ]
  const plan = host.plan({ observed: true, services })
  t.deepEqual(listsOf(plan), {
    web: ' | @base DB:5000-6000 44.1.0.0/16 cache:6379 a.example:80 probe.example/icmp',
    backup: ' | db:5432',
  })
  t.like(plan, {
    isComplete: true,
    notes: [],
    services: [{ hasRun: true, notes: [] }, { hasRun: false }],
  })
  const again = plan.services.map(({ name, egress }) =>
    declare(name, { egress: egress?.entries ?? [] }),
  )
  t.like(host.plan({ observed: true, services: again }).services, [{ egress: { added: [] } }])
  t.deepEqual(listsOf(host.plan({ services })).backup, '- | db:5432')
})

test('a project without an observation gets its published ports', async (t) => {
  const host = await plannedHost()
  const at = (hostAddress: string, protocol: string, ...ports: number[]) =>
    ports.map((port) => ({ port, protocol, hostAddress }))
  const published = [
    ...at('', 'tcp', 80, 81),
    ...at('', 'udp', 7002, 7000, 7001, 53),
    ...at('127.0.0.1', 'tcp', 80, 90),
  ]
  const services = [
    declare('web', { published }),
    declare('ssh', { published: at('', 'tcp', 22), ingress: ['192.0.2.0/24:22'] }),
  ]
  const plan = host.plan({ observed: true, services })
  t.deepEqual(listsOf(plan), {
    web: 'any:80 any:81 any:53/udp any:7000-7002/udp host:90 | ',
    ssh: '192.0.2.0/24:22 | ',
  })
  host.observe('web', { ingress: ['44.1.0.1:80', 'proxy:81', 'proxy:82'] })
  const used = host.plan({ observed: true, services })
  t.is(listsOf(used).web, 'any:80 any:81 any:53/udp any:7000-7002/udp host:90 proxy:82 | ')
  t.deepEqual(notesOf(used), [
    'web: Ports 53/udp, 7000-7002/udp had no client. They stay open, because you publish them.',
  ])
})

test('an entry that ends a check of the server name comes with a note', async (t) => {
  const host = await plannedHost()
  const services = [declare('web', { egress: ['pay.example:443/tls', '*.mail.example:993/tls'] })]
  host.observe('web', { egress: ['pay.example:443', 'imap.mail.example:993/tls'] })
  t.like(host.plan({ observed: true, services }).services, [{ egress: { added: [] }, notes: [] }])
  t.deepEqual(notesOf(host.plan({ services, allow: egress('web', 'pay.example:443') })), [])
  t.deepEqual(
    notesOf(
      host.plan({ services, allow: egress('web', 'pay.example:443/tcp', 'imap.mail.example:993') }),
    ),
    [
      'web: pay.example:443/tcp ends the TLS server name check of pay.example:443/tls.',
      'web: imap.mail.example:993 ends the TLS server name check of *.mail.example:993/tls.',
    ],
  )
})

test('many unrelated domains keep their names, and a note offers the internet', async (t) => {
  const host = await plannedHost()
  const names = (port: number, name: (at: number) => string) =>
    Array.from({ length: 12 }, (_, at) => `${name(at)}:${port}`)
  host.observe('worker', {
    egress: [
      ...names(443, (at) => `www.site${at}.example`),
      ...names(80, (at) => `m${at}.cdn.example`),
    ],
  })
  const plan = host.plan({ observed: true })
  t.is(plan.services[0]?.egress?.entries.length, 24)
  t.deepEqual(notesOf(plan), [
    'worker: It reached 12 unrelated domains. To allow any, run: midonet allow worker internet:443',
  ])
  const allowed = host.plan({
    observed: true,
    services: [declare('worker', { egress: ['internet:443'] })],
  })
  t.deepEqual([allowed.services[0]?.egress?.entries.length, notesOf(allowed)], [13, []])
})

test('an allowance adds its mirror to each list that exists', async (t) => {
  const host = await plannedHost()
  await host.up('shop/db', { ingress: 'web:5432' })
  await host.up('shop/cache')
  await host.up('shop/web', { egress: 'none' })
  await host.up('blog/db', { ingress: 'none' })
  await host.up('legacy', { ingress: 'none' })
  const services = [
    declare('db', { ingress: ['web:5432'] }),
    declare('cache'),
    declare('web', { egress: ['none'] }),
    declare('backup', { egress: [] }),
  ]
  const allow = [
    ...egress('backup', 'db:5432', 'cache:6379'),
    ...egress('web', 'db:5432', 'legacy:80', 'cahce:1'),
  ]
  const plan = host.plan({ services, allow })
  t.deepEqual(listsOf(plan), {
    db: 'web:5432 backup:5432 | -',
    cache: '- | -',
    web: '- | db:5432 legacy:80 cahce:1',
    backup: '- | db:5432 cache:6379',
  })
  t.deepEqual(notesOf(plan), [
    'web: Add shop/web:80 to the label org.midonet.ingress of the container legacy.',
    'web: No service on its networks is named cahce. Did you mean cache?',
  ])
  t.like(listsOf(host.plan({ services, allow: egress('web', 'blog/db:5432') })), {
    db: 'web:5432 | -',
    web: '- | blog/db:5432',
    'blog/db': 'shop/web:5432 | -',
  })
  const inward = host.plan({
    services,
    allow: [{ service: 'cache', direction: 'ingress', entry: 'web:53/udp' }],
  })
  t.like(listsOf(inward), { cache: '- | -', web: '- | cache:53/udp' })
  t.deepEqual(notesOf(inward), ['cache: It has no ingress list, so it needs no entry there.'])
})

test('a name covers the observed name with a project, unless a service of the own project hides it', async (t) => {
  const host = await plannedHost()
  host.observe('web', { ingress: ['front/proxy:80', 'shop/db:80', 'blog/db:80'] })
  const services = [declare('web', { ingress: ['proxy:80', 'db:80'] }), declare('db')]
  t.is(listsOf(host.plan({ observed: true, services })).web, 'proxy:80 db:80 blog/db:80 | ')
})

test('while an agent of version 0.3.0 runs, no entry names a project', async (t) => {
  const host = await plannedHost()
  await host.store.transact((draft) =>
    draft.put('hostAlive', { id: 'h2', since: new Date().toISOString() }),
  )
  await host.up('shop/web', { egress: 'none' }, 'edge')
  for (const path of ['mail/smtp', 'blog/db', 'wiki/db']) await host.up(path, {}, 'edge')
  for (const path of ['mail/smtp', 'blog/db']) host.deny('shop/web', path, 25)
  t.deepEqual(offersOf(host.plan()), ['web egress blog-db-1:25', 'web egress smtp@edge:25'])
})

test('a new label repeats the default list of its network', async (t) => {
  const host = await plannedHost({ 'org.midonet.egress': 'deb.example:80' })
  await host.up('shop/web')
  const services = [declare('web')]
  t.deepEqual(listsOf(host.plan({ services, allow: egress('web', 'a.example:80') })), {
    web: '- | deb.example:80 a.example:80',
  })
  t.deepEqual(listsOf(host.plan({ services, observed: true })), { web: ' | ' })
})

test('a bad request of a plan names its fault', async (t) => {
  const host = await plannedHost()
  const long = Array.from({ length: 256 }, (_, at) => `s${at}:1`)
  const fails = (list: readonly string[], allow: readonly Allowance[], message: RegExp) =>
    t.throws(() => host.plan({ services: [declare('worker', { egress: list })], allow }), {
      name: 'ApiError',
      message,
    })
  fails([], egress('wroker', 'db:1'), /^project shop has no service wroker; did you mean worker\?$/)
  fails([], egress('x', 'db:1'), /no service x; it has worker$/)
  fails(
    [],
    egress('worker', 'https://a.example'),
    /^invalid entry "https:\/\/a.example": .* write a.example:443$/,
  )
  fails([], egress('worker', 'none'), /^none allows nothing/)
  fails([], egress('worker', '@base'), /^no stored list is named base/)
  fails(['db:0'], [], /^the egress list of worker: invalid entry "db:0"/)
  fails(
    long,
    egress('worker', 'db:1'),
    /^the egress list of worker is full: .* at most 256 entries/,
  )
  fails(
    long.slice(0, 60).map((entry) => `${'x'.repeat(62)}${entry}`),
    egress('worker', `${'y'.repeat(60)}:1`),
    /at most 4096 characters/,
  )
  host.observe('worker', { egress: ['db:1'] })
  t.like(host.plan({ observed: true, services: [declare('worker', { egress: long })] }), {
    isComplete: false,
    services: [{ egress: { entries: long }, notes: [{ code: 'full' }] }],
  })
})

test('a denial applies until the real lists allow it', async (t) => {
  const host = await plannedHost()
  await host.up('shop/web', { egress: 'none' })
  const outside = (name: string, address: string, port = 443) =>
    host.deny('shop/web', address, port, { dnsNames: [name] })
  const cases = [
    [
      host.denyLookup('shop/web', 'smtp.mail.example'),
      ['smtp.mail.example:587', '*.example:443/tls', 'internet:1'],
      ['mail.example'],
    ],
    [
      outside('a.example', '44.1.0.1'),
      ['a.example:443/tls', '*.example', '44.1.0.0/24:443', 'internet'],
      ['a.example:80', 'host'],
    ],
    [
      outside('nas.example', '192.168.0.9'),
      ['nas.example:443', 'any:443'],
      ['*.example', 'internet'],
    ],
    [host.deny('shop/web', '10.1.0.1', 22), ['host:22', 'host'], ['internet', 'host:22/udp']],
    [
      host.deny('shop/web', '44.1.0.2', 443, {
        dnsNames: ['b.example'],
        causeCode: 'server-name',
        connections: 1,
      }),
      ['b.example:443/tcp', 'internet:443'],
      ['b.example:443', 'b.example'],
    ],
  ] as const
  for (const [line, fixing, others] of cases)
    for (const list of [...fixing, ...others]) {
      await host.up('shop/web', { egress: list })
      t.is(
        denialTest(host.sources)(line),
        others.some((other) => other === list),
        `${line.to} ${list}`,
      )
    }
  await host.up('shop/web', { egress: 'none', observe: 'true' })
  t.deepEqual(host.lines.filter(denialTest(host.sources)), [])
  t.true(denialTest(host.sources)(host.deny('shop/web', '44.1.0.3', 80, { deniedBy: undefined })))
  t.true(denialTest(host.sources)(host.deny('gone', '44.1.0.3', 80)))
})

test('a wildcard does not cover a name whose denial shows a private address', async (t) => {
  const host = await plannedHost()
  await host.up('shop/web', { egress: '*.corp.example:443' })
  host.deny('shop/web', '192.168.0.9', 443, { dnsNames: ['nas.corp.example'] })
  const allow = [...host.plan().denials, ...egress('web', 'www.corp.example:443')]
  t.deepEqual(listsOf(host.plan({ allow })), { web: '- | *.corp.example:443 nas.corp.example:443' })
})

test('no denial offers the address of a container, or one from another DNS server', async (t) => {
  const host = await plannedHost()
  await host.up('shop/db', { ingress: 'none' })
  await host.up('shop/migrate', { egress: 'a.example:443 9.9.9.9:53/udp' })
  host.deny('shop/migrate', 'shop/db', 5432, both)
  host.deny('10.1.0.77', 'shop/db', 5432, { deniedBy: ['ingress'] })
  host.deny('shop/migrate', '10.1.0.78', 80)
  host.deny('shop/migrate', '44.1.0.1', 443)
  host.deny('shop/migrate', '44.1.0.1', 22)
  for (const name of ['*.example.com', 'wpad', 'a;id.example'])
    host.denyLookup('shop/migrate', name)
  await host.stop('shop/migrate')
  const plan = host.plan()
  t.deepEqual(offersOf(plan), ['migrate egress 44.1.0.1:22', 'migrate egress db:5432'])
  t.deepEqual(notesOf(plan), [
    'migrate: It uses another DNS server, whose answers allow nothing. Point it at 127.0.0.11.',
  ])
  t.like(listsOf(host.plan({ allow: plan.denials })), { db: 'migrate:5432 | -' })
})

test('the denials of many public clients become one', async (t) => {
  const host = await plannedHost()
  await host.up('shop/web', { ingress: 'none' })
  for (let at = 1; at <= 9; at++)
    host.deny(`44.1.0.${at}`, 'shop/web', 80, { deniedBy: ['ingress'] })
  host.deny('44.1.0.1', 'shop/web', 22, { deniedBy: ['ingress'] })
  t.like(host.plan().denials, [
    { entry: '44.1.0.1:22', count: 1 },
    { entry: 'internet:80', count: 9 },
  ])
})

test('a denial by the list of another project has its command', async (t) => {
  const host = await plannedHost()
  await host.up('shop/web', {}, 'edge')
  await host.up('mail/smtp', { ingress: 'none' }, 'edge')
  host.deny('shop/web', 'mail/smtp', 25, { deniedBy: ['ingress'] })
  t.deepEqual(notesOf(host.plan()), [
    'web: The ingress list of smtp denies it. Run: midonet allow -p mail --ingress smtp shop/web:25',
  ])
  t.deepEqual(offersOf(host.plan({ project: 'mail' })), ['smtp ingress shop/web:25'])
})

test('no entry is unused after a gap, or without the record of a host', async (t) => {
  const host = await plannedHost()
  await host.store.transact((draft) =>
    draft.put('policyList', { id: 'base', entries: ['a:1', 'b:1', 'c:1'] }),
  )
  const nowMs = Date.now()
  const use = (path: string, completeSinceMs: number, ...entries: string[]) =>
    host.usages.set(path, {
      firstMs: 1,
      completeSinceMs,
      uses: entries.map((entry) => ({
        direction: 'egress',
        entry,
        lastMs: entry === 'old:1' ? 2 : nowMs,
      })),
    })
  const unused = () =>
    host.overview().unused.map(({ name, entries }) => `${name} ${entries.join(' ')}`)
  await host.up('shop/web', { egress: '@base db:1 idle:1 old:1' })
  await host.up('shop/cron', { egress: '@base' })
  await host.stop('shop/cron')
  use('shop/web', nowMs - 7_200_000, 'a:1', 'db:1', 'old:1')
  use('shop/cron', 1, 'b:1')
  t.deepEqual(unused(), ['web idle:1 old:1', '@base c:1'])
  t.deepEqual(host.plan().services[1]?.egress?.unused, ['idle:1', 'old:1'])
  host.observe('web', { egress: ['idle:1'] })
  t.deepEqual(host.plan({ observed: true }).services[1]?.egress?.unused, ['old:1'])
  use('shop/web', nowMs - 60_000)
  t.deepEqual(
    [unused(), host.overview().incomplete, host.plan().services[1]?.egress?.unused],
    [[], 1, []],
  )
  use('shop/web', 1)
  await host.up('shop/web', { egress: 'db:1' }, 'shop_default', 'h2')
  t.deepEqual(unused(), ['@base a:1 c:1'])
})

test('the console has each list once, with all denials that the user has selected', async (t) => {
  const host = await plannedHost()
  await host.up('shop/db', { ingress: 'none' })
  await host.up('shop/worker', { egress: 'cache:6379' })
  await host.up('blog/web', { egress: 'none' })
  await host.up('wiki/web', { egress: 'none', observe: 'true' })
  host.deny('shop/worker', 'shop/db', 5432, both)
  host.deny('blog/web', 'shop/db', 5432, both)
  host.denyLookup('shop/worker', 'api.example.com')
  host.denyLookup('wiki/web', 'a.example', { verdict: 'observed' })
  host.deny('wiki/web', '44.1.0.1', 80, { verdict: 'observed', dnsNames: ['a.example'] })
  const labelsOf = (without: readonly string[] = []) =>
    host
      .overview(without)
      .decisions.flatMap(({ name, lists }) =>
        lists.map(
          ({ service, kept, added }) => `${name}/${service} ${[...kept, ...added].join(' ')}`,
        ),
      )
  t.deepEqual(labelsOf(), [
    'blog/web shop/db:5432',
    'shop/db blog/web:5432 worker:5432',
    'shop/worker cache:6379 api.example.com:443 db:5432',
  ])
  const [blog, shop, wiki] = host.overview().decisions
  t.like(blog?.denials, [
    { from: 'web', to: 'shop-db, tcp 5432', alsoIn: 'shop', isByBothLists: true },
  ])
  t.deepEqual(
    shop?.denials.map(({ command }) => command),
    [
      'midonet allow -p shop --ingress db blog/web:5432',
      'midonet allow -p shop worker api.example.com:443',
      'midonet allow -p shop worker db:5432',
    ],
  )
  t.deepEqual(
    wiki?.denials.map(({ entry, command }) => [entry, command]),
    [['a.example:80', undefined]],
  )
  t.deepEqual(labelsOf(shop?.denials.slice(2).map(({ id }) => id)).slice(1), [
    'shop/db blog/web:5432',
    'shop/worker cache:6379 api.example.com:443',
  ])
})

test('the status has a line for each project with new denials, and for each observed one', async (t) => {
  const host = await plannedHost()
  await host.up('shop/db', { ingress: 'none' })
  await host.up('shop/web', { egress: 'a.example:80' })
  await host.up('blog/web', { egress: 'none', observe: 'true' })
  await host.up('single', { egress: 'none' })
  host.deny('shop/web', 'shop/db', 5432, both)
  host.denyLookup('shop/web', 'b.example')
  host.denyLookup('shop/web', 'a.example')
  host.denyLookup('shop/web', 'old.example', {
    last: new Date(Date.now() - 25 * 3_600_000).toISOString(),
  })
  host.denyLookup('blog/web', 'b.example', { verdict: 'observed' })
  host.denyLookup('single', 'b.example')
  t.deepEqual(describeProjects(host.sources, host.lines), [
    'shop has 2 new denials; run: midonet allow -p shop',
    'blog is observed since 1970-01-02; run: midonet enforce -p blog',
  ])
})

test('a job gets only exact entries that last', async (t) => {
  const host = await plannedHost()
  await host.up('job', { egress: 'a.example:443 9.9.9.9:53/udp' })
  const offer = (unit: ReportLine['unit'], destination: string) =>
    offerFor(host.sources, host.endpointOf('job'), {
      verdict: 'denied',
      count: 1,
      unit,
      destination,
      entries: [destination],
    })
  for (const name of ['*.example.com', 'any', '$(id).example.com', 'a.example;id', ''])
    t.is(offer('lookups', name), undefined, name)
  for (const entry of ['44.1.0.1:443', '10.1.0.9:80']) t.is(offer('connections', entry), undefined)
  t.deepEqual(offer('lookups', 'b.example'), { entry: 'b.example', lacksPort: true })
  t.deepEqual(offer('connections', '44.1.0.1:22'), { entry: '44.1.0.1:22' })
  t.regex(
    offer('connections', 'a.example:443/tcp')?.warning ?? '',
    /ends the TLS server name check/,
  )
})
