/** The project rules that can be checked mechanically: layering, banned constructs and size limits. */
import { readdirSync, readFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import test from 'ava'

const root = new URL('../../..', import.meta.url).pathname

/**
 * The layers of each folder, from the bottom up. A layer imports only lower ones, and the members of a layer do not
 * import each other. `*` stands for everything that is not listed.
 */
const layers: Readonly<Record<string, readonly string[]>> = {
  '': [
    'values packet',
    'text',
    'files names',
    'problems',
    'runtime',
    'migrations',
    'topology datapath',
    'simulator api',
    'forwarder driver gateway',
    'core backup',
    'api-proxy bgp cluster container-restart neutron policy vtep',
    'trace',
    'traffic',
    'diagnostics',
    'agent cli console',
    'packaging *',
  ],
  'simulator/': ['table explain', 'state', 'device', 'walk', 'chain', '*', 'compile'],
  'forwarder/': ['flow sync', '*'],
  'driver/': [
    '*',
    'container',
    'balance dns',
    'plugin',
    'swarm cni',
    'reconcile',
    'driver.ts sockets.ts',
  ],
  'cli/': ['*', 'midonet'],
}

/** The lower layers that a folder does without. */
const excluded: Readonly<Record<string, RegExp>> = {
  // These two are deterministic, and the forwarder knows only the interface of a datapath.
  simulator: /^(datapath|runtime|files)\//,
  forwarder:
    /^(datapath\/(?!datapath|pools|server-names)|runtime\/(?!offenders|invariant)|files|api)/,
  // These two act only through the topology and the host's interfaces.
  driver: /^(simulator|datapath\/(?!link|linux))/,
  gateway: /^(simulator|api|datapath\/(?!link|linux))/,
  // A browser runs it.
  console: /^(?!console|api|topology|text\/duration)/,
}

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
    'migrations/',
    'topology/',
    'api/amendment.ts',
    'api/operation.ts',
    'api/request.ts',
    'driver/request.ts',
    'driver/container/',
    'driver/cni/request.ts',
    'api/neutron-objects/resource.ts',
    'driver/engine/docker-image.ts',
    'core/settings.ts',
    'traffic/',
    'cluster/',
  ],
  express: ['api/', 'driver/plugin/server.ts'],
  dockerode: [
    'driver/engine/docker.ts',
    'driver/engine/docker-connection.ts',
    'driver/engine/docker-events.ts',
    'driver/engine/docker-image.ts',
    'driver/engine/docker-swarm.ts',
  ],
  'dns-packet': ['driver/dns/server.ts', 'policy/dns/message.ts'],
  'prom-client': ['diagnostics/status/metrics.ts'],
  preact: ['console/'],
  'preact/hooks': ['console/'],
  'elkjs/lib/elk-api.js': ['console/map/layout.ts'],
  'elkjs/lib/elk-worker.min.js?url': ['console/map/layout.ts'],
  'tldts-icann': ['console/map/units.ts'],
  'jsonc-parser': ['text/json.ts', 'api-proxy/json-edit.ts', 'driver/container/directory.ts'],
  'p-map': ['topology/', 'driver/', 'cluster/', 'container-restart/', 'policy/'],
  shlex: ['cli/midonet/', 'diagnostics/'],
  'lru-cache': [
    'datapath/ebpf/server-name/',
    'driver/',
    'neutron/',
    'vtep/',
    'cluster/',
    'policy/',
    'traffic/',
    'diagnostics/',
  ],
  commander: ['cli/midonet/'],
  yaml: ['cli/midonet/compose/'],
  'sql.js': ['cli/cni/podman/database.ts'],
}

interface Source {
  readonly path: string
  readonly text: string
  readonly imports: readonly string[]
}

const topFolders = layers['']?.join(' ').match(/[\w-]+/g) ?? []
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

/** Returns whether an import within `folder` stays in its part, or leads to a lower layer. */
function isDownward(folder: string, from: string, to: string): boolean {
  const rows = layers[folder]?.map((row) => row.split(' ')) ?? []
  const partOf = (path: string) =>
    rows.flat().find((part) => part === path.slice(folder.length).split('/')[0]) ?? '*'
  const layerOf = (path: string) => rows.findIndex((row) => row.includes(partOf(path)))
  return partOf(from) === partOf(to) || layerOf(to) < layerOf(from)
}

/** Lists the imports that violate the layering, as `file imports target`. */
function wrongImports(all: readonly Source[]): string[] {
  return all.flatMap(({ path, imports }) =>
    imports.filter((target) => !isAllowed(path, target)).map((t) => `${path} imports ${t}`),
  )
}

function isAllowed(path: string, target: string): boolean {
  const [folder = ''] = path.split('/')
  if (target === 'debug') return !isPure(path) || path === 'forwarder/forwarder.ts'
  if (target.startsWith('node:')) return folder !== 'packet'
  if (!target.startsWith('.')) {
    const places = packages[target] ?? []
    return places.some((place) => path === place || (place.endsWith('/') && path.startsWith(place)))
  }
  const to = resolve(path, target)
  const common = to.startsWith(`${folder}/`) ? `${folder}/` : ''
  return isDownward(common, path, to) && excluded[folder]?.test(to) !== true
}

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
  t.is(bad('agent/run.ts', '../cli/midonet/main.ts').length, 1)
  t.is(bad('driver/plugin/server.ts', 'koffi').length, 1)
  t.is(bad('simulator/bridge/bridge.ts', '../../packet/address.ts').length, 0)
  t.is(bad('forwarder/forwarder.ts', './sync/sync.ts').length, 0)
})

/** Returns the shortest import cycle, including type imports, or undefined if there is none. */
function findCycle(all: readonly Source[]): readonly string[] | undefined {
  const imports = new Map(all.map((source) => [source.path, ownImports(source)]))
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
  [/@ts-(ignore|expect-error)| as unknown as /, 'an escape from the type system', () => true],
  [/(?<![\w#]|\w\.)Object\(/, 'a value of the type any: use fieldsOf', () => true],
  [/\[\w+\] = await Promise\.allSettled/, 'a catch under another name', () => true],
  [/\.(get|has)\([^()]* \?\? ''\)/, 'an empty key: use valueAt or contains', () => true],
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
    (path) => /^(container-restart|diagnostics|driver|neutron|policy|trace)\//.test(path),
  ],
  [
    /com\.docker\.compose|config\.v2\.json|hostconfig\.json|local-kv|\.rootDir\b|\/var\/lib\/docker/,
    "a second reader of Docker's directory or of Compose's labels: use the container's record",
    // `midonet run` only refuses to mount the directory.
    (path) => !/^(driver\/container\/|names\/compose.ts|cli\/midonet\/run\/mounts.ts)/.test(path),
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
  const features =
    /^(api-proxy|bgp|cluster|container-restart|diagnostics|neutron|policy|trace|vtep)\//
  return /^(agent|backup|core|driver|gateway)\//.test(path) || features.test(path)
}

/** Returns true for code that must be deterministic, and so receives time and randomness as arguments. */
function isPure(path: string): boolean {
  return (
    /^(packet|simulator|forwarder|neutron\/translate)\//.test(path) ||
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
      (later, index) =>
        index > at &&
        later.startsWith(indent) &&
        /^\S/.test(later.slice(indent.length)) &&
        !/^[)\]]/.test(later.slice(indent.length)),
    )
    return lines[end]?.slice(indent.length).startsWith('}') && end - at + 1 > limits.functionLines
      ? [name]
      : []
  })
}
