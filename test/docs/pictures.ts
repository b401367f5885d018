/**
 * `npm run pictures [COMPOSE-FILE FOLDER]`: runs an application on a test machine, and takes the manual's pictures of the
 * console. With a folder, it takes every page in both themes and at a phone's width, and prints the tables.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { built, project } from '../../packaging/project.ts'
import { downloaded } from '../downloads/catalog.ts'
import { fetchDownloads } from '../downloads/fetch.ts'
import { freePort } from '../driver/free-port.ts'
import { forwardPort, openBrowser } from '../lab/console/browser.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../lab/dns-upstream.ts'
import { Engine, EngineError, image } from '../lab/engine.ts'

const [file = join(project, 'test/docs/shop.yaml'), folder] = process.argv.slice(2)
const trafficMs = folder === undefined ? 20_000 : 75_000
const server = '44.1.0.1'

const manual = [
  { name: 'map', address: 'map', width: 1200, height: 560, colorScheme: 'light' },
  { name: 'policies', address: 'policies', width: 1000, height: 760, colorScheme: 'light' },
] as const
/** The pages that appear after their first render. */
const ready: Readonly<Record<string, string>> = { map: '.map > :first-child', policies: 'main h2' }
const pages = 'overview map flows policies why networks hosts groups balancers'.split(' ')
const review = pages.flatMap((address) =>
  (
    [
      [1600, 'light'],
      [1600, 'dark'],
      [390, 'light'],
    ] as const
  ).map(([width, colorScheme]) => ({
    name: `${address}-${width}-${colorScheme}`,
    address,
    width,
    height: 950,
    colorScheme,
  })),
)

async function startApplication(engine: Engine, text: string): Promise<void> {
  await engine.outside('ip', 'route', 'add', 'local', '44.1.0.0/24', 'dev', 'lo')
  await engine.mustDocker('tag', image, 'busybox')
  writeFileSync(`/proc/${engine.pid}/root/run/compose.yaml`, text)
  const compose = `${downloaded('conda-compose')}/bin/docker-compose`
  const words = ['DOCKER_API_VERSION=1.41', compose, '-f', '/run/compose.yaml', 'up', '-d']
  const { code, stderr } = await engine.run('env', ...words)
  if (code !== 0) throw new EngineError(stderr)
  await sleep(trafficMs)
}

async function takePictures(engine: Engine): Promise<void> {
  const port = await freePort()
  const url = new URL((await engine.midonet('console', '--no-open', '--port', String(port))).stdout)
  const forwarder = await forwardPort(engine.pid, port)
  const browser = await openBrowser()
  const to = folder ?? join(project, 'docs/images')
  mkdirSync(to, { recursive: true })
  try {
    const page = await browser.newPage()
    await page.goto(url.href)
    for (const { name, address, width, height, colorScheme } of folder ? review : manual) {
      await page.setViewportSize({ width, height })
      await page.emulateMedia({ colorScheme })
      await page.goto(`${url.origin}/#/${address}`)
      await page
        .locator(ready[address] ?? 'main > *')
        .first()
        .waitFor()
      await sleep(500)
      await page.screenshot({ path: join(to, `${name}.png`) })
    }
  } finally {
    await browser.close()
    forwarder.close()
  }
}

async function printTables(engine: Engine): Promise<void> {
  for (const words of [
    'flows --denied',
    'flows',
    'ps',
    'status',
    'policy show',
    'events',
    'network ls',
  ]) {
    const command = `stty cols 80; NO_COLOR=1 ${process.execPath} ${built}/bundle/cli.js ${words}`
    console.log(
      `$ midonet ${words}\n${(await engine.run('script', '-qec', command, '/dev/null')).stdout}`,
    )
  }
}

fetchDownloads(['packages', 'console-packages', 'conda-compose'])
const text = readFileSync(file, 'utf8')
const names = [...new Set(text.match(/\b[a-z][\w.-]*\.(com|net|io|org)(?=:\d)/g))]
const upstream = new MockUpstream(
  Object.fromEntries(names.map((name, at) => [name, [server.replace(/1$/, String(at + 1))]])),
)
const engine = await Engine.start([], {}, async (engine) => {
  await engine.run('hostname', 'node1')
  await setResolvers(engine, '127.0.0.53')
})
try {
  await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  await startApplication(engine, text)
  await takePictures(engine)
  await printTables(engine)
} finally {
  upstream.close()
  await engine.close()
}
