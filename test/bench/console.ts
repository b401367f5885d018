/** The console's load time and input latency with 5,000 containers, and the cost of a metrics scrape. */

import { LoopbackConsole } from '../../api/console-loopback.ts'
import { Scope } from '../../runtime/scope.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { consoleApi } from '../diagnostics/console-api.ts'
import { openApplications } from '../lab/console/applications.ts'
import { openBrowser } from '../lab/console/browser.ts'
import { median } from './docker.ts'
import type { Row } from './row.ts'
import { scrapeCost } from './scrape.ts'
import { fill, host } from './trace.ts'

const ports = 5_000
const rounds = 7

export async function* benchConsole(): AsyncGenerator<Row> {
  yield* await pictures()
  yield await firstMap()
  yield await scrapeCost()
}

/** Measures from the request for the page until the map of ten applications is drawn, without any cache. */
async function firstMap(): Promise<Row> {
  const browser = await openBrowser()
  const times: number[] = []
  try {
    for (let round = 0; round < rounds; round++) {
      const { url, close } = await openApplications(10)
      const page = await browser.newPage({ viewport: { width: 1440, height: 900 } })
      const startMs = performance.now()
      await page.goto(url)
      await page.goto(new URL('#/map', url).href)
      await page.waitForFunction(() =>
        Reflect.get(globalThis, 'document').querySelector('.application'),
      )
      times.push(performance.now() - startMs)
      await page.close()
      await close()
    }
  } finally {
    await browser.close()
  }
  return {
    name: 'console-first-map',
    unit: 'ms',
    ours: median(times),
    peer: null,
    goal: 2_000,
    better: 'lower',
  }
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
  const browser = await openBrowser()
  const first: number[] = []
  const keys: number[] = []
  try {
    for (let round = 0; round < rounds; round++) {
      // Neither the agent nor the browser may use a cache from the previous round.
      const scope = new Scope()
      const url = await new LoopbackConsole(consoleApi(scope, store, host)).open(0)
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
      await scope.close()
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
