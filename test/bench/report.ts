/** The output of the benchmarks: a table and a JSON file, which both grow by one row at a time. */
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import type { Row } from './row.ts'

/** The later rows are not known yet, so the columns have fixed widths. */
const widths = [30, 16, 10, 10, 10, 10]

function formatCells(cells: readonly string[]): string {
  return cells
    .map((cell, column) => cell.padEnd(widths[column] ?? 0))
    .join('  ')
    .trimEnd()
}

export const heading = formatCells(['row', 'unit', 'ours', 'peer', 'ratio', 'goal'])

export function formatRow({ name, unit, ours, peer, goal, better }: Row): string {
  const ratio = peer === null ? ours : ours / peer
  const isMet = better === 'higher' ? ratio >= goal : ratio <= goal
  const limit = `${better === 'higher' ? '>=' : '<='} ${goal}`
  return formatCells([
    name,
    unit,
    ...[ours, peer, ratio].map(figure),
    limit,
    isMet ? 'met' : 'MISSED',
  ])
}

function figure(value: number | null): string {
  if (value === null) return '-'
  return value >= 1000 ? Math.round(value).toLocaleString('en') : value.toPrecision(4)
}

/** Adds a row to the file, in place of one with the same name. The other rows stay, so that a later run can complete them. */
export function saveRow(row: Row, file: string): void {
  const saved: readonly Row[] = existsSync(file) ? JSON.parse(readFileSync(file, 'utf8')) : []
  const rows = [...saved.filter(({ name }) => name !== row.name), row]
  writeFileSync(`${file}.new`, `${JSON.stringify(rows, null, 2)}\n`)
  renameSync(`${file}.new`, file)
}
