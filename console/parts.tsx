/** The components that several pages share. */
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { change } from './address.ts'

/** The number of rows shown initially and added by "Show more". */
const pageSize = 50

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

/** A colored status label. */
export function Badge({
  tone,
  children,
}: {
  tone: 'good' | 'bad' | 'plain'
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
}

/** A paginated table. On a narrow screen, each row becomes a card. */
export function Table<T>({ name, rows, columns, empty }: TableProps<T>) {
  const [shown, setShown] = useState(pageSize)
  if (rows.length === 0) return <p class="empty">{empty}</p>
  return (
    <div class="table">
      <table aria-label={name}>
        <thead>
          <tr>
            {Object.keys(columns).map((title) => (
              <th key={title}>{title}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, shown).map((row, at) => (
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
      {rows.length > shown && (
        <button type="button" onClick={() => setShown(shown + pageSize)}>
          Show more ({counted(rows.length - shown, 'row')} left)
        </button>
      )}
    </div>
  )
}

/** Returns the value of a form field by name. */
export type Fields = (name: string) => string

interface FormProps {
  readonly name: string
  readonly button?: string
  readonly submit: (fields: Fields) => void
  readonly children: ComponentChildren
}

/** A row of fields with a submit button. */
export function Form({ name, button = name, submit, children }: FormProps) {
  return (
    <form
      class="fields"
      aria-label={name}
      onSubmit={(event) => {
        event.preventDefault()
        const data = new FormData(event.currentTarget)
        submit((field) => String(data.get(field) ?? '').trim())
      }}
    >
      {children}
      <button type="submit" class="primary">
        {button}
      </button>
    </form>
  )
}

interface FieldProps {
  /** The field's name and label. */
  readonly name: string
  readonly hint?: string
  readonly value?: string
  readonly pattern?: string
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

/** A labelled input for a port number. */
export function PortField({ name }: { name: string }) {
  return (
    <label>
      {name}
      <input name={name} type="number" min="1" max="65535" required />
    </label>
  )
}

/** A labelled drop-down list. */
export function Choice({ name, options }: { name: string; options: readonly string[] }) {
  return (
    <label>
      {name}
      <select name={name}>
        {options.map((option) => (
          <option key={option}>{option}</option>
        ))}
      </select>
    </label>
  )
}
