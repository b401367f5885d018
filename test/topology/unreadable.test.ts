/** Objects in etcd that the agent cannot read, and the devices that the forwarding worker then gets as closed. */
import test from 'ava'
import { Reach } from '../../core/worker/reach.ts'
import { formatProblem } from '../../problems/index.ts'
import { ObjectDecoder } from '../../topology/store/etcd/decode.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change } from '../../topology/store/store.ts'
import { exportText, readExport } from '../../topology/store/transfer.ts'

const port = (id: string, fields = {}) => ({
  id,
  kind: 'bridge',
  bridge: 'b',
  adminUp: true,
  ...fields,
})
const drop = { kind: 'drop' }
const network = { bridge: 'b', ownsBridge: true, subnets: [], subnets6: [], internal: true }
const mac = '02:00:00:00:00:01'

const topology: Readonly<Record<string, object>> = {
  'host/h': { id: 'h', name: 'h' },
  'bridge/b': { id: 'b', adminUp: true },
  'router/r': { id: 'r', adminUp: true },
  'port/link': port('link', { peer: 'gate' }),
  'port/gate': {
    id: 'gate',
    kind: 'router',
    router: 'r',
    adminUp: true,
    peer: 'link',
    mac,
    addresses: [],
  },
  'port/direct': port('direct', { inboundChain: 'inner' }),
  'port/jumping': port('jumping', { outboundChain: 'outer' }),
  'port/other': port('other', { inboundChain: 'third' }),
  'port/plain': port('plain'),
  'binding/plain': { id: 'plain', host: 'h', interface: 'eth1' },
  'chain/inner': { id: 'inner' },
  'chain/outer': { id: 'outer' },
  'chain/third': { id: 'third' },
  'addressGroup/bad': { id: 'bad', addresses: [] },
  'groupedAddress/d': { id: 'd', group: 'bad', address: '10.0.0.1', isMember: true },
  'rule/deny': {
    id: 'deny',
    chain: 'inner',
    position: 1,
    condition: { srcGroup: { is: 'bad' } },
    action: drop,
  },
  'rule/jump': {
    id: 'jump',
    chain: 'outer',
    position: 1,
    action: { kind: 'jump', chain: 'inner' },
  },
  'route/hole': {
    id: 'hole',
    router: 'r',
    src: '0.0.0.0/0',
    dst: '10.0.0.0/8',
    action: 'blackhole',
    weight: 0,
  },
  'network/n': { id: 'n', ...network, gatewayMode: 'virtual', mtu: 1500, options: {} },
  'endpoint/plain': { id: 'plain', network: 'n', host: 'h', mac, publications: [] },
  'qosPolicy/q': { id: 'q' },
}

const pairOf = (name: string, value: string | undefined) => ({ key: `/midonet/v1/${name}`, value })
const valid = (name: string) => JSON.stringify(topology[name])
const later = (name: string) => JSON.stringify({ ...topology[name], unknownField: true })

/** A store that follows etcd, and the devices of its worker. */
class Host {
  readonly objects = new Objects()
  readonly decoder = new ObjectDecoder(this.objects)
  readonly #reach = new Reach(this.objects, 'h')
  readonly #worker = new Objects()

  constructor(texts: Record<string, string> = {}) {
    const all = Object.keys(topology).map((name) => pairOf(name, texts[name] ?? valid(name)))
    this.objects.apply(this.decoder.differences(all))
    this.#worker.apply(this.#reach.restart())
  }

  follow(changes: readonly Change[]): void {
    this.objects.apply(changes)
    this.#worker.apply(this.#reach.follow(changes))
    this.#worker.apply(this.#reach.shrink())
  }

  put(name: string, text: string | undefined): void {
    this.follow(this.decoder.decode([pairOf(name, text)]))
  }

  get closed(): readonly string[] {
    return (['bridge', 'router', 'port'] as const)
      .flatMap((kind) => this.#worker.list(kind).flatMap(({ id, adminUp }) => (adminUp ? [] : id)))
      .sort()
  }
}

const users = ['direct', 'jumping']

for (const [name, closed] of Object.entries({
  'rule/deny': users,
  'rule/jump': ['jumping'],
  'chain/inner': users,
  'addressGroup/bad': users,
  'groupedAddress/d': users,
  'route/hole': ['r'],
  'network/n': ['b'],
  'endpoint/plain': ['plain'],
  'qosPolicy/q': [],
}))
  test(`${name} without a readable version closes what depends on it, until it is corrected`, (t) => {
    const host = new Host({ [name]: later(name) })
    t.deepEqual(host.closed, closed)
    t.like(host.decoder.problem, { code: 'store-objects-ignored', count: 1, closed: closed.length })
    host.put(name, valid(name))
    t.deepEqual(host.closed, [])
    t.is(host.decoder.problem, undefined)
  })

test('an unreadable update keeps the last version, and only that of a rule closes ports', (t) => {
  const host = new Host()
  for (const name of Object.keys(topology)) {
    const before = exportText(host.objects)
    host.put(name, later(name))
    t.is(host.closed.length > 0, name.startsWith('rule/'), name)
    if (!name.startsWith('rule/')) t.is(exportText(host.objects), before, name)
    host.put(name, valid(name))
  }
})

test('a rule closes its previous and its new chain, or all chains if neither is known', (t) => {
  const host = new Host()
  host.put('rule/jump', JSON.stringify({ id: 'jump', chain: 'third' }))
  t.deepEqual(host.closed, ['jumping', 'other'])
  host.put('rule/jump', '{"id":')
  t.deepEqual(host.closed, ['jumping'])
  host.put('rule/new', '{"id":')
  t.deepEqual(host.closed, [...users, 'other'])
})

test('a port is closed while it uses the chain, also if it comes later or is edited', (t) => {
  const host = new Host({ 'rule/deny': later('rule/deny') })
  host.put('port/late', JSON.stringify(port('late', { inboundChain: 'outer' })))
  host.put('port/direct', JSON.stringify(port('direct', { inboundChain: 'inner', vlan: 5 })))
  t.deepEqual(host.closed, [...users, 'late'])
  host.put('rule/jump', undefined)
  t.deepEqual(host.closed, ['direct'])
})

test('the problem names the key, and ends with a deletion, a snapshot or an own commit', (t) => {
  const remedies = [
    (host: Host) => host.put('rule/deny', undefined),
    (host: Host) => host.follow(host.decoder.differences([])),
    (host: Host) => host.follow(host.decoder.forget([pairOf('rule/deny', undefined)])),
  ]
  for (const remedy of remedies) {
    const host = new Host({ 'rule/deny': later('rule/deny') })
    const { problem } = host.decoder
    t.regex(
      problem ? formatProblem(problem) : '',
      /\/midonet\/v1\/rule\/deny: .*unknownField.*closed/,
    )
    remedy(host)
    t.is(host.decoder.problem, undefined)
    t.deepEqual(host.closed, [])
  }
})

test('an export has the closed ports in the state down, so that its restore opens nothing', (t) => {
  const { entries } = readExport(exportText(new Host({ 'rule/deny': later('rule/deny') }).objects))
  const down = entries.filter(({ value }) => 'adminUp' in value && !value.adminUp)
  t.deepEqual(down.map(({ id }) => id).sort(), users)
})
