/** A sensor with the kernel's bounded queue, whose entries a test creates. test/datapath/suite-sensor.ts has the real one. */
import type { PointSelector, SeenTraffic, Sensor, SensorPoint } from '../../datapath/datapath.ts'

export class FakeSensor implements Sensor {
  readonly requeueMs = 5_000
  readonly capacity = { entries: 16_384, changed: 256 }
  readonly entries = new Map<string, SeenTraffic>()
  readonly settings = new Map<string, SensorPoint>()
  readonly changed: string[] = []
  readonly unmerged: string[] = []
  #created = 0

  see(id: string, sample: Uint32Array, more: Partial<SeenTraffic> = {}): void {
    const { packets = 0, generation = this.#created++ } = this.entries.get(id) ?? {}
    const counts = { packets: packets + 1, connections: packets + 1, peers: 1, ageMs: 0, idleMs: 0 }
    this.entries.set(id, {
      id,
      kind: 'single',
      place: 0,
      isOutbound: true,
      sample,
      generation,
      ...counts,
      ...more,
    })
    if (packets === 0 && this.changed.length < this.capacity.changed) this.changed.push(id)
  }

  setPoint(selector: PointSelector, point: SensorPoint): string {
    const id = Object.values(selector).join(' ')
    this.settings.set(id, point)
    return id
  }

  removePoint = (id: string) => void this.settings.delete(id)
  points = () => [...this.settings.keys()]
  hasRequest: Sensor['hasRequest'] = () => false
  unmerge = (id: string) => void this.unmerged.push(id)
  takeChanged = () => this.changed.shift()
  read = (id: string) => this.entries.get(id)
  list = () => this.entries.values()
  remove = (id: string) => void this.entries.delete(id)
}
