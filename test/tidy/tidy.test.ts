/** The project rules that can be checked mechanically: layering, banned constructs and size limits. */
import { readdirSync, readFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import test from 'ava'

const root = new URL('../../..', import.meta.url).pathname

const devices = ['simulator/table', 'simulator/state', 'simulator/device'] as const
const walks = [...devices, 'simulator/explain', 'simulator/walk', 'simulator/chain'] as const
const simulator = [...walks, 'simulator', 'simulator/compile'] as const
const pure = ['packet', 'text', 'topology'] as const
const basics = [...pure, 'runtime'] as const
const forwarding = [
  ...pure,
  'runtime/invariant.ts',
  'runtime/offenders.ts',
  'datapath/datapath.ts',
  'datapath/pools.ts',
  ...simulator,
] as const
const forwarder = ['forwarder/flow', 'forwarder/sync', 'forwarder'] as const
const driverBase = [...basics, 'datapath/link.ts', 'driver', 'driver/engine/docker.ts'] as const
const driverModel = [...driverBase, 'driver/engine/docker-swarm.ts', 'driver/model'] as const
const driverParts = [
  'driver/engine',
  'driver/plugin',
  'driver/swarm',
  'driver/dns',
  'driver/cni',
  'driver/reconcile',
  'driver/recovery',
  'driver/container',
] as const
const gatewayBase = [...basics, 'datapath/link.ts', 'gateway/error.ts'] as const
const gatewayHost = [...gatewayBase, 'gateway/uplink', 'gateway/host'] as const
/** What the agent's core consists of. The features receive it. */
const core = [
  ...forwarding,
  ...forwarder,
  ...driverModel,
  ...driverParts,
  ...gatewayHost,
  'api',
  'datapath',
  'datapath/linux',
  'driver/neutron/objects',
  'driver/driver.ts',
  'gateway',
] as const
const feature = [...core, 'agent'] as const
const features = [
  'cluster',
  'diagnostics',
  'driver/api-proxy',
  'driver/openstack',
  'driver/restart',
  'bgp/feature.ts',
  'bgp/host.ts',
  'vtep/feature.ts',
  'diagnostics/trace',
  'policy',
  'traffic',
] as const
const client = ['text', 'cli'] as const

/**
 * The layers from the bottom up: a folder or a file, followed by the lower layers that it may import. A
 * subfolder belongs to the layer of its parent unless it is listed. Files at the root may import anything.
 */
const layers: readonly (readonly [folder: string, ...below: readonly string[]])[] = [
  ['packet'],
  ['text'],
  ['runtime', 'text'],
  ['topology', 'packet', 'text', 'runtime'],
  ['datapath/pools.ts', 'packet'],
  ['datapath/datapath.ts', 'packet', 'datapath/pools.ts'],
  ['datapath/link.ts'],
  ['datapath/linux', 'packet', 'text', 'datapath/link.ts'],
  [
    'datapath',
    ...['packet', 'text', 'datapath/linux'],
    ...['datapath/datapath.ts', 'datapath/pools.ts', 'datapath/link.ts'],
  ],
  ['simulator/table', 'packet'],
  ['simulator/state', 'packet', 'simulator/table'],
  ['simulator/device', 'packet', 'topology', 'simulator/table', 'simulator/state'],
  ['simulator/explain', 'text', 'topology'],
  ['simulator/walk', 'packet', ...devices, 'simulator/explain'],
  [
    'simulator/chain',
    'packet',
    'topology/policy/entry.ts',
    ...devices,
    'simulator/explain',
    'simulator/walk',
  ],
  ['simulator', 'packet', 'text', 'topology', ...walks],
  ['simulator/compile', 'packet', 'text', 'topology', ...devices],
  ['forwarder/flow', ...forwarding],
  ['forwarder/sync', ...forwarding],
  ['forwarder', ...forwarding, 'forwarder/flow', 'forwarder/sync'],
  ['api', ...basics],
  ['driver', ...basics, 'datapath/link.ts'],
  ['driver/engine/docker-swarm.ts', ...basics, 'driver'],
  ['driver/engine/docker-events.ts'],
  [
    'driver/engine/docker.ts',
    ...basics,
    'driver',
    'driver/engine/docker-events.ts',
    'driver/engine/docker-swarm.ts',
  ],
  ['driver/neutron/objects', ...basics, 'api'],
  ['driver/model', ...driverBase, 'driver/engine/docker-swarm.ts', 'driver/neutron/objects'],
  ['driver/engine', ...driverModel, 'driver/engine/docker-events.ts'],
  ['driver/container', ...driverModel, 'driver/engine', 'driver/engine/docker-events.ts', 'api'],
  ['driver/dns', ...driverModel, 'driver/engine', 'driver/container'],
  ['driver/plugin', ...driverModel, 'driver/container', 'driver/dns'],
  [
    'driver/swarm',
    ...driverModel,
    'driver/engine',
    'driver/engine/docker-events.ts',
    'driver/container',
    'driver/plugin',
  ],
  ['driver/cni', ...driverModel, 'driver/plugin'],
  [
    'driver/reconcile',
    ...driverModel,
    'driver/engine',
    'driver/engine/docker-events.ts',
    'driver/container',
    'driver/plugin',
    'driver/cni',
  ],
  ['driver/recovery', ...driverModel, 'api'],
  ['driver/neutron', ...driverModel, 'driver/neutron/objects', 'api'],
  [
    'driver/reconcile/sandbox-reader.ts',
    ...driverModel,
    'driver/dns',
    'driver/reconcile',
    'datapath/linux',
  ],
  ['driver/driver.ts', ...driverModel, ...driverParts],
  ['driver/sockets.ts', ...driverModel, ...driverParts, 'api'],
  ['gateway/error.ts', 'text', 'datapath/link.ts'],
  ['gateway/uplink', ...gatewayBase],
  ['gateway/host', ...gatewayBase, 'gateway/uplink', 'datapath/linux'],
  ['gateway', ...gatewayHost],
  ['cli', 'text', 'packet'],
  ['cli/resource', ...client],
  ['cli/shell', ...client, 'packet', 'cli/resource'],
  ['cli/command.ts', 'cli/shell'],
  ['traffic/entries.ts', 'topology', 'api/policy.ts'],
  [
    'console',
    'traffic/entries.ts',
    'topology/policy/entry.ts',
    'api/console-view.ts',
    'api/inspect-view.ts',
    'api/inspect-text.ts',
    'api/policy.ts',
    'api/suggestion-text.ts',
    'topology/group-by.ts',
  ],
  ['agent', ...core],
  ['driver/api-proxy', ...feature],
  ['driver/openstack', ...feature, 'driver/neutron'],
  ['bgp/host.ts', ...feature],
  ['bgp/feature.ts', ...feature, 'bgp/host.ts'],
  ['vtep/feature.ts', ...feature],
  ['cluster', ...feature],
  ['policy', ...feature],
  ['driver/restart', ...feature, 'driver/engine/docker-events.ts'],
  ['diagnostics/trace', ...feature, 'cluster', 'policy'],
  ['traffic', ...feature, 'traffic/entries.ts', 'policy', 'diagnostics/trace'],
  ['diagnostics', ...feature, 'cluster', 'policy', 'diagnostics/trace', 'traffic'],
  [
    'agent/start',
    ...feature,
    ...features,
    'driver/sockets.ts',
    'driver/reconcile/sandbox-reader.ts',
  ],
  [
    'cli/midonet',
    ...client,
    'topology',
    'datapath/linux',
    'api',
    'driver/recovery',
    'agent',
    'cluster',
    'diagnostics/trace',
    'traffic/entries.ts',
    'traffic',
    'diagnostics',
  ],
  ['packaging', 'text', 'cli/midonet'],
]
const folders = layers.map(([folder]) => folder)

/** The third-party packages, each with the files or folders that may import it. */
const packages: Record<string, readonly string[]> = {
  rolldown: ['packaging/bundle.ts'],
  koffi: ['datapath/linux/syscall.ts'],
  '@grpc/grpc-js': ['topology/store/etcd/client.ts'],
  protobufjs: ['topology/store/etcd/protobuf.ts', 'cluster/etcd/admin.ts'],
  '@peculiar/x509': ['cluster/x509.ts'],
  'reflect-metadata': ['cluster/x509.ts'],
  'classic-level': ['topology/store/leveldb.ts'],
  zod: [
    'topology/',
    'api/operation.ts',
    'api/request.ts',
    'driver/request.ts',
    'driver/container/',
    'driver/cni/request.ts',
    'api/neutron-objects/resource.ts',
    'core/settings.ts',
    'traffic/',
    'cluster/',
  ],
  express: ['api/', 'driver/plugin/server.ts'],
  dockerode: [
    'driver/engine/docker.ts',
    'driver/engine/docker-events.ts',
    'driver/engine/docker-swarm.ts',
  ],
  'dns-packet': ['driver/dns/server.ts', 'policy/dns/message.ts'],
  'prom-client': ['diagnostics/status/metrics.ts'],
  preact: ['console/'],
  'preact/hooks': ['console/'],
  'elkjs/lib/elk-api.js': ['console/map/layout.ts'],
  'elkjs/lib/elk-worker.min.js?url': ['console/map/layout.ts'],
  'tldts-icann': ['console/map/units.ts'],
  'lru-cache': ['driver/', 'gateway/', 'cluster/', 'policy/', 'traffic/', 'diagnostics/'],
  commander: ['cli/midonet/'],
  debug: [
    'runtime/',
    'topology/',
    'datapath/',
    'forwarder/forwarder.ts',
    'api/',
    'driver/',
    'gateway/',
    'main.ts',
    'agent/',
    'cluster/',
    'diagnostics/',
    'policy/',
  ],
}

interface Source {
  readonly path: string
  readonly text: string
  readonly imports: readonly string[]
}

const topFolders = new Set(folders.map((folder) => folder.split('/')[0] ?? ''))
const sources: readonly Source[] = ['', ...topFolders].flatMap((folder) =>
  readdirSync(join(root, folder), { recursive: folder !== '', encoding: 'utf8' })
    .filter((name) => /\.tsx?$/.test(name) && !name.endsWith('.d.ts'))
    .map((name) => read(join(folder, name))),
)

function read(path: string): Source {
  const text = readFileSync(join(root, path), 'utf8')
  const found = [...text.matchAll(/^(?:import|export)\b[^'"]*?from '([^']+)'/gms)]
  const bare = [...text.matchAll(/(?:^import |import\()'([^']+)'/gm)]
  const imports = [...found, ...bare].map((match) => match[1] ?? '')
  return { path, text, imports }
}

/** Resolves an import to a file. */
function resolve(path: string, target: string): string {
  return relative(root, join(root, dirname(path), target))
}

/** Returns the layer of a file, or an empty string for a file at the root. */
function folderOf(path: string): string {
  for (let folder = path; folder !== '.'; folder = dirname(folder))
    if (folders.includes(folder)) return folder
  return ''
}

/** Lists the imports that violate the layering, as `file imports target`. */
function wrongImports(all: readonly Source[]): string[] {
  return all.flatMap(({ path, imports }) =>
    imports.filter((target) => !isAllowed(path, target)).map((t) => `${path} imports ${t}`),
  )
}

function isAllowed(path: string, target: string): boolean {
  const folder = folderOf(path)
  if (target.startsWith('node:')) return folder !== 'packet'
  if (!target.startsWith('.')) {
    const places = packages[target] ?? []
    return places.some((place) => path === place || (place.endsWith('/') && path.startsWith(place)))
  }
  const to = resolve(path, target)
  if (folder === '' || folderOf(to) === folder) return true
  const [, ...below] = layers[folders.indexOf(folder)] ?? ['']
  return below.includes(to) || below.includes(folderOf(to))
}

test('each layer lists only lower layers', (t) => {
  for (const [at, [folder, ...below]] of layers.entries())
    for (const one of below)
      t.true(folders.slice(0, at).includes(folderOf(one)), `${folder} imports ${one}`)
})

test('all imports follow the layering', (t) => {
  t.deepEqual(wrongImports(sources), [])
})

test('a layering violation is detected', (t) => {
  const bad = (path: string, target: string) =>
    wrongImports([{ path, text: '', imports: [target] }])
  t.is(bad('packet/arp.ts', '../topology/model.ts').length, 1)
  t.is(bad('driver/plugin/server.ts', '../../simulator/bridge/bridge.ts').length, 1)
  t.is(bad('simulator/bridge/bridge.ts', '../../datapath/datapath.ts').length, 1)
  t.is(bad('simulator/bridge/bridge.ts', '../compile/learned.ts').length, 1)
  t.is(bad('simulator/walk/walk.ts', '../chain/chain.ts').length, 1)
  t.is(bad('forwarder/sync/sync.ts', '../forwarder.ts').length, 1)
  t.is(bad('forwarder/forwarder.ts', '../datapath/linux/rtnetlink.ts').length, 1)
  t.is(bad('driver/model/network/network.ts', '../../swarm/swarm.ts').length, 1)
  t.is(bad('agent/run.ts', '../../cli/midonet/main.ts').length, 1)
  t.is(bad('driver/plugin/server.ts', 'koffi').length, 1)
  t.is(bad('simulator/bridge/bridge.ts', '../../packet/address.ts').length, 0)
  t.is(bad('forwarder/forwarder.ts', './sync/sync.ts').length, 0)
})

/** Returns the shortest import cycle, including type imports, or undefined if there is none. */
function findCycle(all: readonly Source[]): readonly string[] | undefined {
  const imports = new Map(all.map((one) => [one.path, ownImports(one)]))
  let shortest: readonly string[] | undefined
  for (const start of imports.keys()) {
    const paths = [[start]]
    const seen = new Set<string>()
    for (let path = paths.shift(); path !== undefined; path = paths.shift()) {
      if (shortest !== undefined && path.length + 1 >= shortest.length) break
      for (const next of imports.get(path.at(-1) ?? '') ?? []) {
        if (next === start) {
          shortest = [...path, start]
          break
        }
        if (seen.has(next)) continue
        seen.add(next)
        paths.push([...path, next])
      }
    }
  }
  return shortest
}

/** Returns the project files that a file imports. */
function ownImports({ path, imports }: Source): readonly string[] {
  return imports.filter((target) => target.startsWith('.')).map((target) => resolve(path, target))
}

test('there are no import cycles', (t) => {
  t.is(findCycle(sources)?.join(' -> '), undefined)
})

test('the shortest cycle is detected', (t) => {
  const file = (path: string, ...imports: readonly string[]) => ({ path, text: '', imports })
  const long = [file('a/a.ts', './b.ts'), file('a/b.ts', '../c/c.ts'), file('c/c.ts', '../a/a.ts')]
  t.deepEqual(findCycle(long), ['a/a.ts', 'a/b.ts', 'c/c.ts', 'a/a.ts'])
  const short = [file('d.ts', './e.ts', './a/a.ts'), file('e.ts', './d.ts')]
  t.deepEqual(findCycle([...long, ...short]), ['d.ts', 'e.ts', 'd.ts'])
  t.is(
    findCycle([file('a.ts', './b.ts', './c.ts'), file('b.ts', './c.ts'), file('c.ts')]),
    undefined,
  )
})

const banned: readonly (readonly [RegExp, string, (path: string) => boolean])[] = [
  [/throw new (Type|Range)?Error\(/, 'a bare error: give it a class with a code', () => true],
  [/@ts-(ignore|expect-error)/, 'an escape from the type system', () => true],
  [/(?<![\w.#])Object\(/, 'a value of the type any: use fieldsOf', () => true],
  [/\.get\('\w+', [^()]* \?\? ''\)/, 'an empty id: the store accepts undefined', () => true],
  [
    /(^ *|\))\.(label|mov|op|load|store|when|jump|helper|exit)\(/,
    'a chain of instructions: write each as a statement',
    isProgram,
  ],
  [/\b(TODO|FIXME|XXX|HACK)\b/, 'an unfinished-work marker', () => true],
  [/(?<!\.)\bexec(Sync)?\(|shell: true/, 'a shell', () => true],
  [
    /\b(Date\.now|new Date|Math\.random|performance\.now|await |async )/,
    'a clock, randomness or asynchrony in pure code',
    isPure,
  ],
  [
    /\bsetInterval\(/,
    'a timer outside of a loop: use Scope.loop',
    (path) => isMainThread(path) && path !== 'api-proxy/relay.ts',
  ],
  [
    /\b(store|links)\.watch\(/,
    'a watcher whose failure is not reported: use a trigger or Scope.watch',
    isMainThread,
  ],
  [
    /\bwriteAtomic\(/,
    'a file whose failures are not reported: use StateFile or StateFolder',
    (path) => /^(diagnostics|driver|policy)\//.test(path),
  ],
  [
    /com\.docker\.compose|config\.v2\.json|hostconfig\.json|local-kv|\.rootDir\b|\/var\/lib\/docker/,
    "a second reader of Docker's directory or of Compose's labels: use the container's record",
    // `midonet run` only refuses to mount the directory.
    (path) => !path.startsWith('driver/container/') && path !== 'cli/midonet/run/mounts.ts',
  ],
  [
    /\.subscribe\(/,
    'a second event stream of Docker',
    (path) => path !== 'driver/engine/mirror.ts',
  ],
  [
    /(?<!function )\bopenDocker\(/,
    'a second client of Docker: use the mirror',
    (path) => path !== 'agent/platform.ts',
  ],
  [/\.\.\.\{ \w+,|\b(const|let) \[[\w, ]+\](: \[.*\])? = \[[^.]*\]$/, 'a packed line', () => true],
  [/\b(interface|type) \w*World\b/, 'a nonstandard name: use the suffix Dependencies', () => true],
]

/** Returns true for the files that emit eBPF. A line is one instruction there, so they have no limit of lines. */
function isProgram(path: string): boolean {
  return sources.some((source) => source.path === path && source.text.includes('a: Assembler'))
}

/** Returns true for the code that receives a scope. The store and single connections have their own timers. */
function isMainThread(path: string): boolean {
  return /^(agent|cluster|diagnostics|driver|gateway|policy)\//.test(path)
}

/** Returns true for code that must be deterministic, and so receives time and randomness as arguments. */
function isPure(path: string): boolean {
  return (
    /^(packet|simulator|forwarder|driver\/neutron\/translate)\//.test(path) ||
    path === 'topology/validate/validate.ts'
  )
}

test('no file uses a banned construct', (t) => {
  const found = sources.flatMap(({ path, text }) =>
    banned
      .filter(([, , applies]) => applies(path))
      .flatMap(([pattern, what]) =>
        text
          .split('\n')
          .flatMap((line, at) =>
            isCode(line) && pattern.test(line) ? [`${path}:${at + 1} ${what}`] : [],
          ),
      ),
  )
  t.deepEqual(found, [])
})

test('every source file starts with a header comment', (t) => {
  const bare = sources.filter(({ text }) => !/^(#!.*\n+)?\/\*\*/.test(text)).map(({ path }) => path)
  t.deepEqual(bare, [])
})

test('a managed plugin opens its socket before loading the agent', (t) => {
  const loaded = new Set(['main.ts'])
  const packagesLoaded = new Set<string>()
  for (const path of loaded)
    for (const [, target = ''] of read(path).text.matchAll(/^import (?!type)[^;]*?'([^']+)'/gm))
      if (target.startsWith('.')) loaded.add(resolve(path, target))
      else if (!target.startsWith('node:')) packagesLoaded.add(target)
  t.deepEqual([...loaded].sort(), [
    'api/early-socket.ts',
    'api/socket.ts',
    'main.ts',
    'values/error.ts',
  ])
  t.deepEqual([...packagesLoaded], [])
})

function isCode(line: string): boolean {
  return !/^\s*(\/\/|\*|\/\*)/.test(line)
}

const limits = { fileLines: 600, functionLines: 70, columns: 120 } as const

/** The long functions that are essentially tables, with one case or step per line. */
const tables: ReadonlySet<string> = new Set([
  'topology/references.ts referencesOf',
  'topology/references.ts claimsOf',
  'topology/validate/object.ts checkObject',
  'datapath/ovs/key.ts readAttribute',
  'datapath/ovs/plain-key.ts readPlainKey',
])

test('files, functions and lines are within the size limits', (t) => {
  const long = sources.flatMap(({ path, text }) => {
    const lines = text.trimEnd().split('\n')
    const wide = lines.filter((line) => line.length > limits.columns)
    if (wide.length === 0 && isProgram(path)) return []
    return [
      ...(lines.length > limits.fileLines ? [`${path}: ${lines.length} lines`] : []),
      ...wide.map(() => `${path}: a line over ${limits.columns}`),
      ...longFunctions(lines)
        .map((name) => `${path} ${name}`)
        .filter((name) => !tables.has(name)),
    ]
  })
  t.deepEqual(long, [])
})

test('a long function is found', (t) => {
  const body = Array.from({ length: limits.functionLines }, () => '    work()')
  const method = ['class One {', '  #go(', '    what: string,', '  ): void {', ...body, '  }', '}']
  t.deepEqual(longFunctions(method), ['#go'])
  t.deepEqual(longFunctions(['export function go() {', ...body.slice(2), '}']), [])
})

/** Finds long functions and methods. In formatted code, each ends with a brace at its own indentation. */
function longFunctions(lines: readonly string[]): string[] {
  return lines.flatMap((line, at) => {
    const head =
      /^( *)(?:export )?(?:(?:async|static) )*(?:function\*? (\w+)|(\*?#?\w+)(?=[(<]))/.exec(line)
    const [, indent = '', plain, method] = head ?? []
    const name = plain ?? (indent === '  ' ? method : undefined)
    if (name === undefined || /^(if|for|while|switch|return)$/.test(name)) return []
    const end = lines.findIndex(
      (one, index) =>
        index > at &&
        one.startsWith(indent) &&
        /^\S/.test(one.slice(indent.length)) &&
        !/^[)\]]/.test(one.slice(indent.length)),
    )
    return lines[end]?.slice(indent.length).startsWith('}') && end - at + 1 > limits.functionLines
      ? [name]
      : []
  })
}
