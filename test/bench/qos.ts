/** The UDP and TCP throughput under a bandwidth limit, compared with that limit. */
import { Engine } from '../lab/engine.ts'
import { ServiceStage } from '../lab/suites/service-suite.ts'
import type { Row } from './row.ts'

const limitMbps = 50

export async function* benchQos(): AsyncGenerator<Row> {
  const stage = new ServiceStage(await Engine.open(), 'ebpf')
  try {
    await stage.furnish()
    await stage.configure()
    await stage.setQos({ bandwidth: { kbps: 1000 * limitMbps } })
    const row = async (name: string, options: string): Promise<Row> => {
      const { bytes, seconds } = await stage.transfer(`-t 5 ${options}`)
      const ours = (8 * bytes) / seconds / 1e6
      return { name, unit: 'Mbit/s', ours, peer: limitMbps, goal: 0.8, better: 'higher' }
    }
    yield await row('qos-udp', '-u -b 150M')
    yield await row('qos-tcp', '')
  } finally {
    await stage.close()
  }
}
