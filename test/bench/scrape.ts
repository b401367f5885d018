/**
 * The effect of one metrics scrape per second on the rate of new connections. Prometheus typically scrapes
 * every 15 s.
 *
 * The rate varies between seconds by far more than the 1% goal. A steady load is therefore counted in short
 * spans, every second one with a scrape, and the difference is subtracted from the count of one second.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { get } from 'node:http'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { Engine } from '../lab/engine.ts'
import { newConnections, pairTo, start } from './connection-pairs.ts'
import type { Row } from './row.ts'

const [spanMs, seconds] = [100, 50]

export async function scrapeCost(): Promise<Row> {
  const engine = await Engine.start()
  try {
    const create = ['network', 'create', '--driver', 'midonet', '--subnet', '10.1.0.0/24']
    await engine.mustDocker(...create, 'watched')
    const pair = await pairTo(engine, await start(engine, 'bench-a', 'watched'), 'one', 'watched')
    const root = `/proc/${engine.pid}/root`
    const accepted = () => passiveOpens(`${root}/proc/${pair.server}/net/snmp`)
    await sleep(1_000)
    const [row] = await Promise.all([
      sleep(1_000).then(() => compareSpans(accepted, `${root}/run/midonet/agent.sock`)),
      newConnections(engine, seconds + 2)(pair),
    ])
    return row
  } finally {
    await engine.close()
  }
}

async function compareSpans(accepted: () => number, socketPath: string): Promise<Row> {
  const span = async (work?: () => Promise<void>) => {
    const [before, startMs] = [accepted(), performance.now()]
    await Promise.all([sleep(spanMs), work?.()])
    return { count: accepted() - before, seconds: (performance.now() - startMs) / 1000 }
  }
  const [rates, losses]: [number[], number[]] = [[], []]
  for (const endMs = performance.now() + seconds * 1000; performance.now() < endMs; ) {
    const calm = await span()
    const scraped = await span(() => scrape(socketPath))
    const rate = calm.count / calm.seconds
    rates.push(rate)
    losses.push(rate * scraped.seconds - scraped.count)
  }
  const [peer, loss] = [mean(rates), mean(losses)]
  const error = Math.sqrt(mean(losses.map((sample) => (sample - loss) ** 2)) / losses.length)
  console.log(`metrics-cost: a scrape costs ${loss.toFixed()} ± ${error.toFixed()} connections`)
  return {
    name: 'metrics-cost',
    unit: '1/s',
    ours: peer - loss,
    peer,
    goal: 0.99,
    better: 'higher',
  }
}

async function scrape(socketPath: string): Promise<void> {
  const [answer] = await once(get({ socketPath, path: '/metrics' }), 'response')
  assert.match(await text(answer), /^midonet_connections /m)
}

/** Reads tcpPassiveOpens (RFC 1213), which is the sixth counter. */
function passiveOpens(file: string): number {
  return Number(/^Tcp:(?: -?\d+){5} (\d+)/m.exec(readFileSync(file, 'utf8'))?.[1])
}

function mean(figures: readonly number[]): number {
  return figures.reduce((sum, figure) => sum + figure, 0) / figures.length
}
