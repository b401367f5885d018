/** A component whose code is loaded when it is first needed. Most hosts use neither BGP, switches nor OpenStack. */
import { idle, type Loop } from './loop.ts'
import { Scope } from './scope.ts'
import type { Trigger } from './trigger.ts'

/** The declaration of such a component. */
export interface OnDemandSettings<Component> {
  /** The name of the loop that starts it. */
  readonly name: string
  readonly isNeeded: boolean
  /** Fires when it becomes needed. */
  readonly trigger: Trigger
  readonly start: (scope: Scope) => Promise<Component>
}

/** Starts a component at most once. */
export class OnDemand<Component> {
  readonly #loop: Loop
  #current: Component | undefined
  #isWanted = false

  private constructor(parent: Scope, { name, trigger, start }: OnDemandSettings<Component>) {
    // This scope keeps the component's place in the order of the shutdown.
    const scope = new Scope(parent)
    this.#loop = scope.loop({
      name,
      firstMs: idle,
      hasCooldown: false,
      triggers: [
        (loop) =>
          trigger({
            guard: (handle) => loop.guard(handle),
            within: (ms) => {
              this.#isWanted = true
              if (this.#current === undefined) loop.within(ms)
            },
          }),
      ],
      pass: async () => {
        this.#current ??= await start(scope)
      },
    })
  }

  /** Resolves when a component that is needed has started. */
  static async open<Component>(
    scope: Scope,
    settings: OnDemandSettings<Component>,
  ): Promise<OnDemand<Component>> {
    const component = new OnDemand(scope, settings)
    if (settings.isNeeded) await component.get()
    return component
  }

  /** Undefined until it has started. */
  get current(): Component | undefined {
    return this.#current
  }

  /** Resolves when a start that the trigger has asked for is over. Never rejects. */
  async settled(): Promise<void> {
    if (this.#isWanted && this.#current === undefined) await this.#loop.run()
  }

  /** Starts the component unless it runs. Rejects with the failure of the start. */
  async get(): Promise<Component> {
    while (this.#current === undefined) await this.#loop.runOrThrow()
    return this.#current
  }
}
