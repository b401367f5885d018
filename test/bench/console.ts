/** The console's load time and input latency with 5,000 containers, and the cost of a metrics scrape. */

import { readSettings } from '../../agent/settings.ts'
import { createApi } from '../../api/api.ts'
import { LoopbackConsole } from '../../api/console-loopback.ts'
import { Console } from '../../diagnostics/console/console.ts'
import { openDocker } from '../../driver/engine/docker.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { openBrowser } from '../lab/browser.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'
import { scrapeCost } from './scrape.ts'
import { fill, host } from './trace.ts'

const [ports, rounds] = [5_000, 7]

export async function benchConsole(): Promise<Row[]> {
  return [...(await pictures()), await scrapeCost()]
}

/** Measures in the page, from a keystroke in the filter until the next frame is drawn. */
const typing = (text: string) => `new Promise((resolve) => {
  const [field, startMs] = [document.querySelector('input'), performance.now()]
  field.value = '${text}'
  field.dispatchEvent(new Event('input'))
  requestAnimationFrame(() => setTimeout(() => resolve(performance.now() - startMs)))
})`

async function pictures(): Promise<Row[]> {
  const store = await openMemoryStore()
  await fill(store, ports)
  const settings = readSettings({ MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock' })
  const parts = { settings, docker: openDocker(settings.dockerSocket), store, hostId: host }
  let source: Console | undefined
  const nothing = async () => ({})
  const api = createApi({
    store: Promise.resolve(store),
    status: nothing,
    trace: nothing,
    console: () => source,
  })
  const [url, browser] = [await new LoopbackConsole(api).open(0), await openBrowser()]
  const [first, keys]: [number[], number[]] = [[], []]
  try {
    for (let round = 0; round < rounds; round++) {
      // Neither the agent nor the browser may use a cache from the previous round.
      source = new Console(parts, undefined)
      const page = await browser.newPage()
      const startMs = performance.now()
      await page.goto(url)
      await page.getByText('5,000').waitFor()
      first.push(performance.now() - startMs)
      await page.getByText('5,000').click()
      await page.getByText('5,000 containers').waitFor()
      for (const text of ['e', 'e4', 'e42', '10.0.3', ''])
        keys.push(Number(await page.evaluate(typing(text))))
      await page.close()
      source.close()
    }
  } finally {
    await browser.close()
  }
  const timed = { unit: 'ms', peer: null, better: 'lower' } as const
  return [
    { name: 'console-first-picture', ours: median(first), goal: 2_000, ...timed },
    { name: 'console-interaction', ours: median(keys), goal: 100, ...timed },
  ]
}
