/** Confirmation of problems. A container that starts or stops is briefly inconsistent, which is not a problem. */
import type { Problem } from '../../problems/index.ts'
import type { Symptom } from './finding.ts'

interface Seen {
  readonly symptom: Symptom
  readonly sinceMs: number
  readonly isConfirmed: boolean
}

/** The symptoms of the latest pass. A symptom is a problem once two passes some time apart have found it. */
export class Symptoms {
  readonly #confirmMs: number
  #seen: ReadonlyMap<string, Seen> = new Map()

  constructor(confirmMs: number) {
    this.#confirmMs = confirmMs
  }

  /** Replaces the symptoms with those of a pass. */
  update(symptoms: readonly Symptom[], nowMs: number): void {
    const entries = symptoms.map((symptom) => {
      const { problem } = symptom
      const subject = 'network' in problem ? problem.network : ''
      const key = `${problem.code} ${symptom.id} ${subject}`
      const sinceMs = this.#seen.get(key)?.sinceMs ?? nowMs
      return [key, { symptom, sinceMs, isConfirmed: nowMs - sinceMs >= this.#confirmMs }] as const
    })
    this.#seen = new Map(entries)
  }

  /** The ids of the objects that have a symptom. */
  get ids(): ReadonlySet<string> {
    return new Set([...this.#seen.values()].map(({ symptom }) => symptom.id))
  }

  /** Whether a symptom awaits its confirmation. */
  get hasUnconfirmed(): boolean {
    return [...this.#seen.values()].some(({ isConfirmed }) => !isConfirmed)
  }

  /** The confirmed problems. All networks that the store lacks have one cause, so they are one problem. */
  get problems(): readonly Problem[] {
    const all = [...this.#seen.values()].flatMap((sighting) =>
      sighting.isConfirmed ? sighting.symptom.problem : [],
    )
    const unknown = all.filter((problem) => problem.code === 'networks-not-in-store')
    if (unknown.length === 0) return all
    const merged: Problem = {
      code: 'networks-not-in-store',
      networks: unknown.flatMap(({ networks }) => networks).sort(),
      containers: [...new Set(unknown.flatMap(({ containers }) => containers))],
    }
    return [merged, ...all.filter(({ code }) => code !== merged.code)]
  }
}
