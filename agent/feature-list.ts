/** The started features of an agent, and the sum of their contributions. */

import type { DrainBefore, FeatureRoutes } from '../api/transactions.ts'
import type { Feature } from '../core/core.ts'
import type { Scope } from '../runtime/scope.ts'

/** `Sections` has the keys of the status that other features read. A feature may add further keys. */
export class FeatureList<Sections extends object> {
  readonly #scope: Scope
  readonly #features: Feature[] = []

  constructor(scope: Scope) {
    this.#scope = scope
  }

  /** Starts a feature, and returns its result for the features that depend on it. */
  async start<Started extends Feature, Arguments extends readonly unknown[]>(
    start: (scope: Scope, ...dependencies: Arguments) => Started | Promise<Started>,
    ...dependencies: Arguments
  ): Promise<Started> {
    const feature = await start(this.#scope, ...dependencies)
    this.#features.push(feature)
    return feature
  }

  get routes(): readonly FeatureRoutes[] {
    return this.#features.flatMap(({ routes }) => routes ?? [])
  }

  /** Returns the features' keys of the status document. */
  readonly sections = (): Partial<Sections> =>
    Object.assign({}, ...this.#features.map((feature) => feature.status?.()))

  /** Resolves when all features have applied the store's changes so far. */
  async settled(): Promise<void> {
    await Promise.all(this.#features.map((feature) => feature.settled?.()))
  }

  /** Commits a change after all features have moved their traffic away. */
  readonly drainBefore: DrainBefore = (change, commit) =>
    this.#features.reduce(
      (next, { drainBefore }) =>
        drainBefore === undefined ? next : () => drainBefore(change, next),
      commit,
    )()
}
