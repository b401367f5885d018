/** A CLI session, which parses commands, resolves names, calls the API and formats the output. */

import { randomUUID } from 'node:crypto'
import { escapeControls } from '../../text/escape.ts'
import { compare } from '../../text/order.ts'
import type { Client, Item } from '../client.ts'
import { CliError } from '../error.ts'
import { childrenOf, findCollection } from '../resource/catalog.ts'
import { type Collection, prerequisitesOf, type Values } from '../resource/collection.ts'
import type { Value } from '../resource/field.ts'
import { quoteWord } from '../words.ts'
import { Aliases, onlyOne } from './alias.ts'
import { helpText } from './help.ts'
import { type ParsedCommand, parseCommand, type Step } from './parse.ts'
import { commandsOf } from './paste.ts'
import { dependentsText, Printer, type PrintStyle } from './printer.ts'
import { RuleOrder } from './rule-order.ts'
import { containerWarnings, hidingRuleWarning, uselessRuleWarning } from './warning.ts'

/** The client and the output options of a session. */
export interface SessionSettings extends PrintStyle {
  readonly client: Client
  readonly json: boolean
  /** Receives warnings and notices, which are not part of a command's output. */
  readonly report?: (message: string) => void
  /** Replaces the default behavior of `create`. */
  readonly make?: Make
}

/** Creates an object under a parent, or ensures that it exists. */
export type Make = (
  collection: Collection,
  parent: Item | undefined,
  values: Values,
) => Promise<Item>

/** The output of a line. `ended` is true after `exit` or `quit`. */
export interface LineResult {
  readonly lines: readonly string[]
  readonly ended: boolean
}

interface Target {
  readonly collection: Collection
  readonly parent: Item | undefined
  readonly item: Item | undefined
}

/** A session, whose aliases stay valid across commands. */
export class ShellSession {
  readonly #client: Client
  readonly #settings: SessionSettings
  readonly aliases: Aliases

  constructor(settings: SessionSettings) {
    this.#client = settings.client
    this.#settings = settings
    this.aliases = new Aliases(settings.client)
  }

  /** Runs the commands on a line. @throws CliError */
  async run(line: string): Promise<LineResult> {
    const lines: string[] = []
    for (const words of commandsOf(line)) {
      const result = await this.#run(words)
      lines.push(...result.lines)
      if (result.ended) return { lines, ended: true }
    }
    return { lines, ended: false }
  }

  async #run(words: readonly string[]): Promise<LineResult> {
    const [first] = words
    if (first === 'exit' || first === 'quit') return { lines: [], ended: true }
    if (first === 'help' || first === '?') return { lines: helpText(words.slice(1)), ended: false }
    try {
      return { lines: await this.#execute(parseCommand(words)), ended: false }
    } catch (error) {
      throw this.#settings.aliases ? this.#renamed(error) : error
    }
  }

  /** Replaces the ids in an API error with their aliases. */
  #renamed(error: unknown): unknown {
    if (!(error instanceof CliError) || error.code !== 'REFUSED') return error
    const message = error.message.replaceAll(
      /[0-9a-f]{8}-[0-9a-f-]{27}/g,
      (id) => this.aliases.any(id) ?? id,
    )
    return new CliError('REFUSED', message, { cause: error })
  }

  /** Resolves a path to its last object and that object's parent. @throws CliError code `NOT_FOUND` */
  async target(path: readonly Step[]): Promise<Target> {
    let parent: Item | undefined
    let item: Item | undefined
    let collection: Collection | undefined
    for (const [at, step] of path.entries()) {
      collection = step.collection
      parent = item
      item = undefined
      if (step.object !== undefined) {
        item = await this.aliases.resolve(collection, parent, step.object)
        if (this.#settings.aliases) await this.aliases.of(collection.name, item.id)
      } else if (at < path.length - 1)
        throw new CliError('SYNTAX', `specify the name, id or alias of the ${collection.name}`)
    }
    if (collection === undefined)
      throw new CliError('SYNTAX', 'Missing arguments, incomplete command')
    return { collection, parent, item }
  }

  async #execute(command: ParsedCommand): Promise<readonly string[]> {
    if (command.verb === 'describe') return describe(command.path.at(-1)?.collection)
    const target = await this.target(command.path)
    const values = await this.#values(target.collection, command)
    switch (command.verb) {
      case 'list':
        return this.#list(target, values)
      case 'show':
        return this.#show(target, command.names[0])
      case 'create':
        return this.#create(target, values)
      case 'set':
        return this.#set(target, values)
      case 'clear':
        return this.#set(target, cleared(command.names))
      case 'delete':
        return this.#delete(target, values)
    }
  }

  async #list(target: Target, values: Values): Promise<readonly string[]> {
    const { collection, item, parent } = target
    // `list router router0` is equivalent to `show`.
    if (item !== undefined) return this.#show(target, undefined)
    const all = await collection.list(this.#client, parent)
    if (collection.isView !== true) this.aliases.note(collection, parent?.id, all)
    const items = all.filter(matcher(collection, values))
    const isNamedAbove = parent === undefined || collection.isView === true
    if (this.#settings.aliases && collection.parentOf !== undefined && isNamedAbove)
      for (const { id } of items) await this.aliases.of(collection.name, id)
    items.sort((a, b) => this.#order(collection, a, b))
    if (this.#settings.json) return [JSON.stringify(items.map((item) => plain(collection, item)))]
    const lines: string[] = []
    const printer = this.#printer()
    for (const item of items) lines.push(await printer.line(collection, item))
    return lines
  }

  async #show({ collection, item }: Target, name: string | undefined): Promise<readonly string[]> {
    if (item === undefined)
      throw new CliError('SYNTAX', `specify the name, id or alias of the ${collection.name}`)
    if (name !== undefined) {
      const text = await this.#printer().text(collection, item, name)
      return text === undefined ? [] : [escapeControls(text)]
    }
    if (this.#settings.json) return [JSON.stringify(plain(collection, item))]
    return [await this.#printer().line(collection, item)]
  }

  async #create({ collection, parent, item }: Target, values: Values): Promise<readonly string[]> {
    if (collection.create === undefined || item !== undefined)
      throw new CliError(
        'SYNTAX',
        `cannot create ${collection.name} objects here; ${creationHint(collection)}`,
      )
    // Number the existing objects first, so that the new object gets the highest alias.
    if (this.#settings.aliases) await this.aliases.noteAll(collection, parent)
    const created =
      (await this.#settings.make?.(collection, parent, values)) ??
      (await collection.create(this.#client, parent, values))
    await this.#review(collection, created, values)
    if (this.#settings.json) return [JSON.stringify(plain(collection, created))]
    if (collection.alias === undefined)
      return [await this.#printer().memberLine(collection, parent, created)]
    this.aliases.note(collection, parent?.id, [created])
    return [
      (this.#settings.aliases ? this.aliases.known(collection.name, created.id) : undefined) ??
        created.id,
    ]
  }

  async #set({ collection, item }: Target, values: Values): Promise<readonly string[]> {
    if (collection.set === undefined || item === undefined)
      throw new CliError(
        'SYNTAX',
        `${collection.name} objects cannot be changed; delete and add instead`,
      )
    await collection.set(this.#client, item, values)
    await this.#review(collection, item, values)
    return []
  }

  async #delete({ collection, item, parent }: Target, values: Values): Promise<readonly string[]> {
    if (collection.remove === undefined)
      throw new CliError(
        'SYNTAX',
        `${collection.name} objects are managed by the agents and cannot be deleted`,
      )
    const all = item === undefined ? await collection.list(this.#client, parent) : [item]
    const typed = [...values].map(([name, value]) => `${name} ${typedText(value)}`).join(' ')
    const gone = onlyOne(collection, typed, all.filter(matcher(collection, values)))
    if (gone === undefined)
      throw new CliError('NOT_FOUND', `no ${collection.name} matches ${typed}`)
    const description = await this.#explainer().description(collection, parent, gone)
    const dependents = await collection.remove(this.#client, gone, parent)
    this.#settings.report?.(`removed ${description}${dependentsText(dependents ?? {})}`)
    return []
  }

  /** Reports the side effects of a change, and the reasons why it may not work as intended. */
  async #review(collection: Collection, item: Item, values: Values): Promise<void> {
    const { report, make } = this.#settings
    if (report === undefined) return
    const warnings: (string | undefined)[] = [
      ...(await containerWarnings(this.#client, collection, item, values)),
    ]
    // `apply` lists its changes, and checks each chain when it is complete.
    if (collection.name === 'rule' && make === undefined) {
      for (const { value } of prerequisitesOf(values))
        report(
          `created ip-address-group ${value?.name} for the members of security group ${value?.name}`,
        )
      const order = new RuleOrder(await this.#client.list('rule', { chain: String(item.chain) }))
      const printer = this.#explainer()
      const index = order.rules.findIndex(({ id }) => id === item.id)
      if (index >= 0)
        warnings.push(
          (await uselessRuleWarning(printer, order, index)) ??
            (await hidingRuleWarning(printer, order, index)),
        )
    }
    for (const warning of warnings) if (warning !== undefined) report(`warning: ${warning}`)
  }

  #printer(): Printer {
    return new Printer(this.aliases, this.#settings)
  }

  /** Returns a printer for messages. Its lookups must not affect the numbers of this session's aliases. */
  #explainer(): Printer {
    return new Printer(new Aliases(this.#client), { aliases: false, names: true })
  }

  /** Sorts rules by position, and other objects by alias if aliases are enabled. */
  #order(collection: Collection, a: Item, b: Item): number {
    const [first, second] = [a, b].map((item) => Number(collection.read(item, 'pos') ?? 0))
    if (first !== second) return (first ?? 0) - (second ?? 0)
    if (!this.#settings.aliases) return 0
    const [left = '', right = ''] = [a, b].map(
      ({ id }) => this.aliases.known(collection.name, id) ?? id,
    )
    return compare(left, right)
  }

  /** Resolves the references in the values of a command to ids. */
  async #values(collection: Collection, { verb, values: typed }: ParsedCommand): Promise<Values> {
    const values = new Map<string, Value>()
    const groups = new Map<string, Omit<Value, 'not'>>()
    const writesRule = collection.name === 'rule' && (verb === 'create' || verb === 'set')
    for (const { name, text: word, not, device } of typed) {
      const found = collection.attributes.find((attribute) => attribute.name === name)
      if (device !== undefined) {
        values.set(name, { text: await this.#portOf(device, word), not })
        continue
      }
      if (writesRule && found?.refers === 'ip-address-group') {
        const group = groups.get(word) ?? (await this.#addressGroup(word))
        groups.set(word, group)
        values.set(name, { ...group, not })
        continue
      }
      const isIt = (candidate: string) => candidate.toLowerCase() === word.toLowerCase()
      const text =
        found?.values?.includes(word) === false ? (found.values.find(isIt) ?? word) : word
      const { refers, refersToOneOf = [] } = found ?? {}
      const resolved =
        refers !== undefined
          ? await this.#ids(refers, text)
          : refersToOneOf.length > 0
            ? await this.#oneOf(refersToOneOf, text)
            : text
      values.set(name, { text: resolved, not })
    }
    return values
  }

  /** Resolves the address group of a rule. A security group that has no members yet does not have one. */
  async #addressGroup(name: string): Promise<Omit<Value, 'not'>> {
    const collection = findCollection('ip-address-group', undefined)
    const found = collection && (await this.aliases.lookUp(collection, undefined, name))
    if (found !== undefined) return { text: found.id }
    if ((await this.#client.list('chain', { name })).some((chain) => chain.name === name)) {
      const value = { id: randomUUID(), name, addresses: [] }
      return { text: value.id, prerequisite: { op: 'create', kind: 'addressGroup', value } }
    }
    const create = `create name ${quoteWord(name)}`
    throw new CliError(
      'NOT_FOUND',
      `ip-address-group ${name} not found; create it first with "chain ${create}" (a security group) ` +
        `or "ip-address-group ${create}" (a list of addresses)`,
    )
  }

  /** Resolves a port that is qualified by its device. */
  async #portOf(device: Step, object: string): Promise<string | undefined> {
    const collection = findCollection('port', device.collection.name)
    if (collection === undefined) return undefined
    return (await this.target([device, { collection, object }])).item?.id
  }

  /** Resolves an object in one of several collections to `COLLECTION:ID`. @throws CliError code `NOT_FOUND` */
  async #oneOf(names: readonly string[], text: string): Promise<string> {
    for (const name of names) {
      const collection = findCollection(name, undefined)
      const word = text.startsWith(`${name}:`) ? text.slice(name.length + 1) : text
      const item = await collection?.find?.(this.#client, word)
      if (item !== undefined) return `${name}:${item.id}`
      const named =
        word !== text && collection && (await this.aliases.lookUp(collection, undefined, word))
      if (named) return `${name}:${named.id}`
      if (collection === undefined || !text.split(':').at(-1)?.startsWith(name)) continue
      return `${name}:${(await this.aliases.resolve(collection, undefined, text)).id}`
    }
    throw new CliError('NOT_FOUND', `${names.join(' or ')} ${text} not found`)
  }

  async #ids(refers: string, text: string): Promise<string> {
    const collection = findCollection(refers, undefined)
    if (collection === undefined) return text
    const ids: string[] = []
    for (const word of text.split(','))
      ids.push((await this.aliases.resolve(collection, undefined, word)).id)
    return ids.join(',')
  }
}

function cleared(names: readonly string[]): Values {
  return new Map(names.map((name) => [name, { text: undefined, not: false }]))
}

function typedText({ text, not }: Value): string {
  return `${not ? '!' : ''}${text}`
}

/** Returns a test for objects that have all the values, as typed or in their printed form. */
function matcher(collection: Collection, values: Values): (item: Item) => boolean {
  const wanted = [...values].map(([name, value]) => {
    const forms = [typedText(value)]
    try {
      forms.push(collection.normalize?.(name, value) ?? typedText(value))
    } catch (error) {
      // No object has an invalid value.
      if (!(error instanceof CliError)) throw error
    }
    return { name, forms }
  })
  return (item) =>
    wanted.every(({ name, forms }) => forms.some((form) => form === collection.read(item, name)))
}

/** Returns the JSON form of an object: all attributes by name, with references as ids. */
function plain(collection: Collection, item: Item): Readonly<Record<string, unknown>> {
  const pairs = collection.attributes.flatMap(({ name, synonym }) => {
    const text = collection.read(item, name)
    return text === undefined || synonym === true ? [] : [[name, text]]
  })
  return { id: item.id, ...Object.fromEntries(pairs) }
}

function describe(collection: Collection | undefined): readonly string[] {
  if (collection === undefined) return childrenOf(undefined).map(({ name }) => name)
  return [
    ...collection.attributes.map(({ name, readOnly, values, refers }) =>
      [name, readOnly === true ? '(read only)' : '', values?.join('|') ?? refers ?? '']
        .filter((part) => part !== '')
        .join(' '),
    ),
    ...childrenOf(collection.name).map(({ name }) => `${name} …`),
  ]
}

function creationHint(collection: Collection): string {
  return collection.create === undefined && collection.name === 'port'
    ? 'use router ROUTER add port, or bridge BRIDGE add port'
    : `see help ${collection.name}`
}
