/** The components that several pages share. */
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { change, type Query } from './address.ts'

/** The number of rows shown initially and added by "Show more". Rows are much taller on a phone. */
const pageSize = matchMedia('(max-width: 47rem)').matches ? 15 : 50

/** Formats a count with its noun, as in `1 host` and `2 hosts`. */
export function counted(count: number, noun: string): string {
  return `${count.toLocaleString('en')} ${noun}${count === 1 ? '' : 's'}`
}

/** Returns a case-insensitive test for whether the texts contain every word of the filter. */
export function matcher(filter = ''): (...texts: readonly unknown[]) => boolean {
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean)
  return (...texts) => {
    const text = words.length === 0 ? '' : texts.join(' ').toLowerCase()
    return words.every((word) => text.includes(word))
  }
}

/** The title of a page with its filters. On a phone, a button shows them. */
export function Toolbar({
  title,
  query,
  children,
}: {
  title: string
  query: Query
  children: ComponentChildren
}) {
  const [isOpen, setOpen] = useState(false)
  const { length } = [query.filter, query.verdict, query.network].filter(Boolean)
  return (
    <div class="fields toolbar">
      <h1>{title}</h1>
      <button type="button" class="toggle" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        Filters{length > 0 && ` (${length})`}
      </button>
      {children}
    </div>
  )
}

/** A button that copies a text. `what` distinguishes it for a screen reader. */
export function Copy({ text, what }: { text: string; what: string }) {
  const [result, setResult] = useState({ text: '', label: '' })
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => setResult({ text, label: 'Copied' }),
      () => setResult({ text, label: 'Select the text to copy it' }),
    )
  const label = result.text === text ? result.label : 'Copy'
  return (
    <button type="button" aria-label={`${label}: ${what}`} aria-live="polite" onClick={copy}>
      {label}
    </button>
  )
}

/** A search field that is bound to the `filter` query parameter. */
export function Filter({ value = '', hint }: { value: string | undefined; hint: string }) {
  return (
    <label class="wide">
      Filter
      <input
        type="search"
        value={value}
        placeholder={hint}
        onInput={({ currentTarget }) => change({ filter: currentTarget.value })}
      />
    </label>
  )
}

interface SelectProps {
  readonly label: string
  /** The query parameter that the list is bound to. */
  readonly name: string
  readonly value: string | undefined
  /** The label of each value. */
  readonly options: readonly (readonly [value: string, label: string])[]
}

/** A drop-down list that is bound to a query parameter. */
export function Select({ label, name, value = '', options }: SelectProps) {
  return (
    <label>
      {label}
      <select
        value={value}
        onChange={({ currentTarget }) => change({ [name]: currentTarget.value })}
      >
        {options.map(([id, text]) => (
          <option key={id} value={id}>
            {text}
          </option>
        ))}
      </select>
    </label>
  )
}

/** Returns the first rows of a list, and a button that adds more. */
export function usePages<T>(rows: readonly T[], noun = 'row', size = pageSize) {
  const [shown, setShown] = useState(size)
  const more = rows.length > shown && (
    <button type="button" class="more" onClick={() => setShown(shown + size)}>
      Show more ({counted(rows.length - shown, noun)} left)
    </button>
  )
  return [rows.slice(0, shown), more] as const
}

/** Renders items with commas between them. */
export function Commas({ items }: { items: readonly ComponentChildren[] }) {
  return <>{items.flatMap((item, at) => (at === 0 ? [item] : [', ', item]))}</>
}

/** Renders each item on a separate line. */
export function Lines({ items }: { items: readonly ComponentChildren[] }) {
  return (
    <>
      {items.map((item, at) => (
        <div key={at}>{item}</div>
      ))}
    </>
  )
}

/** Renders labels with their values. A label without a value is left out. */
export function Properties({ values }: { values: Readonly<Record<string, ComponentChildren>> }) {
  return (
    <dl class="facts">
      {Object.entries(values).map(
        ([label, value]) =>
          value && (
            <div key={label}>
              <dt>{label}</dt>
              <dd>{value}</dd>
            </div>
          ),
      )}
    </dl>
  )
}

/** A colored status label. */
export function Badge({
  tone,
  children,
}: {
  tone: 'good' | 'bad' | 'warning' | 'plain'
  children: ComponentChildren
}) {
  return <span class={`badge ${tone}`}>{children}</span>
}

interface TableProps<T> {
  readonly name: string
  readonly rows: readonly T[]
  readonly columns: Readonly<Record<string, (row: T) => ComponentChildren>>
  /** The message to show if there are no rows. */
  readonly empty: ComponentChildren
  /** The CSS class of a table that has a special layout. */
  readonly kind?: string
}

/** A paginated table. On a narrow screen, each row becomes a card. */
export function Table<T>({ name, rows, columns, empty, kind = '' }: TableProps<T>) {
  const [shown, more] = usePages(rows)
  if (rows.length === 0) return <p class="empty">{empty}</p>
  return (
    <div class={`table ${kind}`}>
      <table aria-label={name}>
        <thead>
          <tr>
            {Object.keys(columns).map((title) => (
              <th key={title}>{title}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {shown.map((row, at) => (
            <tr key={at}>
              {Object.entries(columns).map(([title, cell]) => (
                <td key={title} data-title={title}>
                  <div>{cell(row)}</div>
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {more}
    </div>
  )
}

/** Returns the value of a form field by name. */
export type Fields = (name: string) => string

/** Returns the object with an id in a newer topology. @throws InputError if it is gone */
export function current<T extends { readonly id: string }>(all: readonly T[], { id }: T): T {
  const found = all.find((other) => other.id === id)
  if (found !== undefined) return found
  throw new InputError('Another tab or command has deleted what this change refers to.')
}

/** A form's `submit` function throws this error to reject the input. The form shows the message. */
export class InputError extends Error {
  override readonly name = 'InputError'
  readonly code = 'INVALID_INPUT'
}

interface FormProps {
  readonly name: string
  readonly button?: string
  /** The form is cleared when a returned promise resolves. */
  readonly submit: (fields: Fields) => Promise<unknown> | undefined
  readonly children: ComponentChildren
}

/** A row of fields with a submit button. */
export function Form({ name, button = name, submit, children }: FormProps) {
  const [problem, setProblem] = useState('')
  return (
    <form
      class="fields"
      aria-label={name}
      onSubmit={(event) => {
        event.preventDefault()
        const form = event.currentTarget
        const data = new FormData(form)
        try {
          setProblem('')
          submit((field) => String(data.get(field) ?? '').trim())?.then(() => form.reset())
        } catch (error) {
          if (!(error instanceof InputError)) throw error
          setProblem(error.message)
        }
      }}
    >
      {children}
      <button type="submit" class="primary">
        {button}
      </button>
      {problem && (
        <p class="notice bad" role="alert">
          {problem}
        </p>
      )}
    </form>
  )
}

interface FieldProps {
  /** The field's name and label. */
  readonly name: string
  readonly hint?: string
  readonly value?: string | undefined
  /** The id of a datalist with suggestions. */
  readonly list?: string
  readonly isOptional?: boolean
}

/** A labelled text input. */
export function Field({ name, hint, value, isOptional, list = '', ...rest }: FieldProps) {
  return (
    <label class="wide">
      {name}
      <input
        {...rest}
        type="text"
        list={list}
        name={name}
        placeholder={hint}
        title={hint}
        defaultValue={value}
        required={!isOptional}
        autocomplete="off"
      />
    </label>
  )
}

/** A labelled input for a positive integer, by default a port. */
export function NumberField({
  name,
  max = 65_535,
  value,
}: {
  name: string
  max?: number
  value?: number
}) {
  return (
    <label>
      {name}
      <input name={name} type="number" min="1" max={max} defaultValue={value} required />
    </label>
  )
}

/** A labelled drop-down list. */
export function Choice({
  name,
  options,
  value,
}: {
  name: string
  options: readonly string[]
  value?: string | undefined
}) {
  return (
    <label>
      {name}
      <select name={name}>
        {options.map((option) => (
          <option key={option} {...(option === value && { defaultSelected: true })}>
            {option}
          </option>
        ))}
      </select>
    </label>
  )
}
