/**
 * The bundle in build/bundle, which all packages run. Node.js needs longer to find and link a thousand modules than to
 * run them. Each `import()` stays a separate file, so the code of an unused feature is not loaded.
 */

import { chmodSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { build, type Plugin } from 'rolldown'
import { runAsProgram } from './command.ts'
import { licenseFilesOf, type Package } from './components.ts'
import { about, bundled, project } from './project.ts'

/** The programs by the name of their file. Each is bundled separately, so that it contains only what it uses. */
const entries = {
  main: 'main.ts',
  worker: 'core/worker/worker.ts',
  'relay-process': 'driver/port-proxy/relay-process.ts',
  cli: 'cli.ts',
  command: 'cli/command.ts',
  cni: 'cli/cni.ts',
  netavark: 'cli/netavark.ts',
  'mm-ctl': 'cli/mm-ctl.ts',
  'doctor-endpoint': 'cli/midonet/doctor-endpoint.ts',
} as const

/**
 * The parts of libraries that the agent never calls: SSH and image builds in dockerode, the character sets of express,
 * and the collectors and transports of prom-client.
 */
const unused = [
  /\/(dockerode\/lib\/(session|buildkit)|docker-modem\/lib\/ssh|tar-fs\/index)\.js$/,
  /\/iconv-lite\/encodings\/(dbcs-data|sbcs-data-generated)\.js$/,
  /\/prom-client\/lib\/(defaultMetrics|cluster|pushgateway|summary)\.js$/,
]

/** The small modules that most commands share. Each further file would delay a command by a millisecond. */
const ofAllCommands = [
  /\/(values\/\w+|text\/(?!json)[\w-]+|files\/input|core\/version)\.ts$/,
  /\/cli\/(client|error|agent-socket|midonet\/(agent-command|error|terminal|resolve))\.ts$/,
]

/**
 * Turns the imports of Node.js's modules and of the native packages into `require`. An import would read all their
 * exports, and so load the parts that Node.js defers, such as its second HTTP client. The lines stay where they are.
 */
function requireExternals(code: string): string {
  const external =
    /^import (?:(?:\* as )?([\w$]+))?(?:, )?(\{[^}]*\})?(?: from )?("[^."][^"]*");$/gm
  return code.replace(
    external,
    (_, whole: string | undefined, names: string | undefined, id: string) => {
      const module = id.startsWith('"node:')
        ? `process.getBuiltinModule(${id})`
        : `process.getBuiltinModule("node:module").createRequire(import.meta.url)(${id})`
      const patterns = [whole, names?.replaceAll(' as ', ': ')].filter(
        (binding) => binding !== undefined,
      )
      return patterns.map((pattern) => `const ${pattern} = ${module};`).join(' ')
    },
  )
}

/** V8 keeps the text of a file in memory, with two bytes for each character if any character needs them. */
function toAscii(code: string): string {
  return code.replace(
    /[^\n -~\t]/g,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  )
}

const adapt: Plugin = {
  name: 'adapt',
  resolveId: {
    filter: { id: /^\.\/main\.js$/ },
    handler: (id, importer) =>
      importer === join(project, entries.cli) ? { id, external: true } : undefined,
  },
  load: { filter: { id: unused }, handler: () => 'module.exports = {}' },
  generateBundle(_, files) {
    for (const file of Object.values(files))
      if (file.type === 'chunk') file.code = toAscii(requireExternals(file.code))
  },
}

/** Returns the ids of the bundled modules. */
async function bundle(name: string, entry: string): Promise<readonly string[]> {
  const { output } = await build({
    cwd: project,
    input: { [name]: entry },
    platform: 'node',
    resolve: {
      extensionAlias: { '.js': ['.js', '.ts'] },
      alias: {
        // Its main file is UMD, whose imports no bundler can follow.
        'jsonc-parser': 'jsonc-parser/lib/esm/main.js',
        // This build contains its WebAssembly, which the main file reads from the package's folder.
        'sql.js': 'sql.js/dist/sql-wasm-inline.js',
      },
    },
    external: Object.keys(about().dependencies),
    plugins: [adapt],
    // protobufjs and depd use it.
    checks: { eval: false },
    output: {
      dir: bundled,
      chunkFileNames: `${name}-[name].js`,
      ...(name === 'cli' && {
        codeSplitting: {
          groups: [{ name: 'shared', test: (id) => ofAllCommands.some((path) => path.test(id)) }],
        },
      }),
      comments: false,
      sourcemap: true,
      sourcemapExcludeSources: true,
      sourcemapPathTransform: (source) => relative(project, join(bundled, source)),
    },
  })
  return output.flatMap((file) => (file.type === 'chunk' ? file.moduleIds : []))
}

/** Vite bundles these into the console. */
const ofConsole = ['elkjs', 'preact', 'tldts-core', 'tldts-icann'].map((name) =>
  join(project, 'node_modules', name),
)

interface Manifest extends Package {
  readonly author?: string | { readonly name: string }
  readonly repository?: string | { readonly url: string }
}

/** Writes the list of the packages that the modules belong to, with their sources and licenses. */
function describePackages(modules: readonly string[]): void {
  const folders = modules.flatMap(
    (id) => /^\/.*\/node_modules\/(@[^/]+\/)?[^/]+/.exec(id)?.[0] ?? [],
  )
  const packages = [...new Set(folders)].sort().map((folder) => {
    const read = (name: string) => readFileSync(join(folder, name), 'utf8').trim()
    const { name, version, license, author, repository }: Manifest = JSON.parse(
      read('package.json'),
    )
    const source =
      typeof repository === 'object' ? repository.url : (repository ?? 'its npm package')
    const texts = licenseFilesOf(folder).map(read)
    const holder = typeof author === 'object' ? author.name : (author ?? 'The authors')
    if (texts.length === 0)
      texts.push(`${holder} published it under the ${license} license, without a license file.`)
    return {
      about: { name, version, license },
      text: [`${name} ${version} (${license})\nSource: ${source}`, ...texts].join('\n\n'),
    }
  })
  const licenses = [...new Set(packages.map(({ text }) => text))].join(`\n\n${'-'.repeat(72)}\n\n`)
  writeFileSync(join(bundled, 'LICENSES.txt'), `${licenses}\n`)
  writeFileSync(
    join(bundled, 'packages.json'),
    JSON.stringify(packages.map((bundled) => bundled.about)),
  )
}

await runAsProgram(import.meta.url, async () => {
  rmSync(bundled, { recursive: true, force: true })
  const modules = await Promise.all(Object.entries(entries).map((entry) => bundle(...entry)))
  describePackages([...modules.flat(), ...ofConsole])
  for (const path of Object.values(about().bin)) chmodSync(join(project, path), 0o755)
})
